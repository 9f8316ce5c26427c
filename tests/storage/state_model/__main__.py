"""Compare the state machine with a model while all of its sliced work is interleaved at random."""

import sys

from tests.harness.seeds import run_seeds
from tests.storage.state_model.scenario import run_seed

if __name__ == "__main__":
    sys.exit(run_seeds(run_seed, __doc__))
