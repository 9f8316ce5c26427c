"""Every way to give a restore the flags that identify a member, and the distinct directories that result."""

from enum import Enum
from itertools import product
from typing import NamedTuple

from trioetcd.config import InitialMember, MemberConfig
from trioetcd.config.member import DEFAULT_PEER_URL

_DEFAULT = InitialMember("default", (DEFAULT_PEER_URL,))


class Listing(Enum):
    """The value of --initial-cluster."""

    ABSENT = "absent"
    OWN = "own"
    ALL = "all"


class Restore(NamedTuple):
    is_etcdutl: bool
    has_name: bool
    has_url: bool
    listing: Listing

    def config(self, own, everyone, **settings):
        """Return the settings with which the tool restores `own`, or None if it refuses these flags."""
        name = own.name if self.has_name else _DEFAULT.name
        urls = own.peer_urls if self.has_url else _DEFAULT.peer_urls
        # etcdutl's default for --initial-cluster is a constant, and ours follows the other two flags.
        absent = _DEFAULT if self.is_etcdutl else InitialMember(name, urls)
        listed = {Listing.ABSENT: (absent,), Listing.OWN: (own,), Listing.ALL: everyone}[self.listing]
        if (name, urls) not in listed:
            return None
        return MemberConfig(name=name, initial_advertise_peer_urls=urls, initial_cluster=listed, **settings)


RESTORES = [Restore(*one) for one in product((False, True), (False, True), (False, True), Listing)]


def distinct_restores():
    """Return the last restore that produces each directory. etcdutl's differ from ours in the position of their log."""
    everyone = tuple(InitialMember(name, (DEFAULT_PEER_URL._replace(host=name),)) for name in ("own", "other"))
    configs = {one: one.config(everyone[0], everyone) for one in RESTORES}
    return {(one.is_etcdutl, config.initial_cluster): one for one, config in configs.items() if config}.values()
