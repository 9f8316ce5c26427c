"""The variables through which the image in `contrib/docker` describes itself.

They match no flag, so they also apply with `--config-file`, and under each of the program's names.
"""

from collections.abc import Mapping
from typing import Final

IN_IMAGE: Final = "TRIOETCD_IN_IMAGE"
PACKAGED_DEFAULTS: Final = "TRIOETCD_PACKAGED_DEFAULTS"
"""Lists `VARIABLE=value` pairs that an image has set, separated by spaces. Overriding them causes no warning."""


def is_in_image(environment: Mapping[str, str]) -> bool:
    """Return True in the image, where a member also follows the conventions of etcd's and Bitnami's images."""
    return environment.get(IN_IMAGE) == "true"


def packaged_defaults(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the image's own values by variable. A variable that has another value was set by the user."""
    return dict(pair.partition("=")[::2] for pair in environment.get(PACKAGED_DEFAULTS, "").split())
