"""The work of every RPC at one and ten times each kind of state grows only where `OPERATIONS` allows it.

The table covers one member, from its gRPC port to its engine. `pytest -s` prints it.
"""

import pytest

from tests.growth.operations import OPERATIONS, Operation
from tests.growth.world import RPC_BY_NAME, STATES, World, open_world
from trioetcd.api.services import RPCS
from trioetcd.testing.simulation import simulate

SMALL, LARGE = 60, 600
SLACK = 3 * (LARGE - SMALL)
"""This allows for deeper trees. The cheapest loop takes five bytecodes for each item."""


async def work_of(world: World, operation: Operation) -> int:
    """Return the lesser of two counts, because a periodic task or a cold cache may add to one."""
    totals = []
    for _ in range(2):
        await operation.run(world)
        totals.append(world.work.total)
    return min(totals)


async def column(state: str, count: int, auth: bool) -> dict[str, int]:
    async with open_world(auth=auth) as world:
        await STATES[state](world, range(count))
        return {name: await work_of(world, operation) for name, operation in OPERATIONS.items()}


def test_the_table_has_every_rpc() -> None:
    assert {RPC_BY_NAME[operation.rpc] for operation in OPERATIONS.values()} == set(RPCS)
    assert {state for operation in OPERATIONS.values() for state in operation.grows_with} <= set(STATES)


@pytest.mark.parametrize("auth", [False, True], ids=["open", "auth"])
@pytest.mark.parametrize("state", STATES)
def test_work_grows_only_with_the_state_that_a_request_needs(state: str, auth: bool) -> None:
    small, large = (simulate(column, state, count, auth) for count in (SMALL, LARGE))
    print(*(f"{state:16}{name:40}{small[name]:10,}{large[name]:10,}" for name in OPERATIONS), sep="\n")  # noqa: T201
    growing = {name for name in OPERATIONS if large[name] > small[name] + SLACK}
    assert growing == {name for name, operation in OPERATIONS.items() if state in operation.grows_with}
    assert [name for name in growing if large[name] > 13 * small[name]] == [], "growth must be about linear"
