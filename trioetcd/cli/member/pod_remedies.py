"""Replaces the remedies that a member in a StatefulSet's Pod cannot follow.

Such a member shares its command with the others, and nobody can reach its files while it keeps exiting. The text is
changed on its way out, because remedies come from layers that know nothing of the process, and from stored marks.
"""

import re
import shlex
from collections.abc import Mapping
from typing import Final

from trioetcd.config.advice import Command, advise, then

_POD_NAME: Final = re.compile(r"trioetcd-\d+")
_UNLISTED: Final = "set --name to"
_NEEDS_A_HOST: Final = re.compile(
    r"\saside\b|if other members have the data|if a restore missed"
    rf"|trioetcd (?:join|recover|member add|member replace)|{_UNLISTED}"
)
_CLAUSE_END: Final = re.compile(r"[.:;] ")


def adapt_to_pod(message: str, name: str, variables: Mapping[str, str]) -> str:
    """Return the message with the steps of `contrib/kubernetes`, from the first clause that needs a host.

    Only a member that is named after its Pod counts. kubeadm's static Pods have their files and flags on a host, and
    `members.sh` can only manage a StatefulSet that is named `trioetcd`.
    """
    is_in_pod = "KUBERNETES_SERVICE_HOST" in variables and variables.get("POD_NAME") == name
    if not (is_in_pod and _POD_NAME.fullmatch(name)) or (step := _NEEDS_A_HOST.search(message)) is None:
        return message
    ends = [end.start() for end in _CLAUSE_END.finditer(message, 0, step.start() + 1)]
    namespace = ["--namespace", variables["POD_NAMESPACE"]] if "POD_NAMESPACE" in variables else []

    add, remove = (shlex.join(["contrib/kubernetes/members.sh", *namespace, verb, name]) for verb in ("add", "remove"))
    if step[0] == _UNLISTED:
        remedy = advise(
            "To make it a member, run ", Command(add), then(". ", "To scale back instead, run ", Command(remove))
        )
    else:
        remedy = advise(
            "If the other members have a quorum, run ",
            Command(add),
            ", which sets any data aside and copies theirs",
            then(". ", 'If they have none, or to keep this data instead, follow "Lost quorum" in docs/CONTAINERS.md'),
        )
    cause = message[: ends[-1]] if ends else str(message)
    return advise(f"{cause}. This member runs in a Pod", then(". ", remedy))
