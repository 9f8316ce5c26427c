"""Constructs the transport and the checks of other members' identities, whose tasks run in the peers nursery."""

from collections.abc import Sequence
from functools import partial

from trioetcd.config import MemberConfig
from trioetcd.config.version import MIN_CLUSTER_VERSION, SERVER_VERSION
from trioetcd.node.components import Components
from trioetcd.node.environment import Environment, Listeners
from trioetcd.node.identity.announcer import draw_id
from trioetcd.node.identity.own_record import chosen_peer_urls
from trioetcd.node.identity.standing import Standing
from trioetcd.node.identity.statement import Statement
from trioetcd.node.monitoring.overview import MemberOverview
from trioetcd.node.peer_handler import PeerHandler
from trioetcd.node.recovered import Recovered
from trioetcd.peer.calls.leases import LeaseForwarder
from trioetcd.peer.headers import PeerIdentity
from trioetcd.peer.identity.duplicates import OwnAddress
from trioetcd.peer.identity.fetching import make_statement_fetcher
from trioetcd.peer.identity.meetings import Meetings
from trioetcd.peer.identity.statements import statement_route
from trioetcd.peer.listener import PeerListener
from trioetcd.peer.server import PeerRoute
from trioetcd.peer.timeouts import PeerTimeouts
from trioetcd.peer.transport import Transport
from trioetcd.startup.rules.joining import peer_urls_to_query
from trioetcd.startup.rules.survey import Survey


def make_transport(
    config: MemberConfig, environment: Environment, recovered: Recovered, handler: PeerHandler
) -> Transport:
    own = recovered.machine.members.get(recovered.member_id)  # None until this member is registered
    return Transport(
        local=PeerIdentity(
            member_id=recovered.member_id,
            cluster_id=recovered.cluster_id,
            version=SERVER_VERSION,
            min_cluster_version=MIN_CLUSTER_VERSION,
            peer_urls=tuple(map(str, config.initial_advertise_peer_urls)) if own is None else own.peer_urls,
            process=draw_id(environment.secrets),
        ),
        handler=handler,
        dialer=environment.dialer,
        timeouts=PeerTimeouts.of(config),
        wall_clock=environment.wall_seconds,
        log=environment.log,
    )


class PeersAssembly:
    """Adds `standing` to `components`, and holds the other objects that deal with peers."""

    def __init__(
        self,
        config: MemberConfig,
        environment: Environment,
        recovered: Recovered,
        components: Components,
        transport: Transport,
        handler: PeerHandler,
    ) -> None:
        self.transport = transport
        self._environment = environment
        self._handler = handler
        self.lease_forwarder = LeaseForwarder(transport=transport, witness_term=handler.witness_term)
        components.standing = Standing(
            machine=recovered.machine,
            directory_id=recovered.directory_id,
            raw_node=components.raw_node,
            raft_log=recovered.raft_log,
            leadership=components.leadership,
            membership=components.membership,
            election_timeout_seconds=config.election_timeout_ms / 1000,
            log=environment.log,
        )
        first = Statement(
            member_id=recovered.member_id,
            cluster_id=recovered.cluster_id,
            directory_id=recovered.directory_id,
            peer_urls=transport.local.peer_urls,
            advertised_urls=chosen_peer_urls(config),
            flagged_urls=tuple(peer_urls_to_query(config)),
            process=transport.local.process,
        )
        fetcher = make_statement_fetcher(config, environment, first)
        self.meetings = Meetings(config, environment, process=transport.local.process, fetcher=fetcher)
        self.survey = Survey(
            machine=recovered.machine,
            standing=components.standing,
            membership=components.membership,
            leadership=components.leadership,
            reads=components.reads,
            election_timeout_seconds=config.election_timeout_ms / 1000,
            first=first,
            replayed_index=recovered.hard_state.commit,
            source=self.meetings,
            cluster_token=config.initial_cluster_token,
            wall_seconds=environment.wall_seconds,
        )
        self.own_address = OwnAddress(
            config=config,
            machine=recovered.machine,
            local=transport.local,
            directory_id=recovered.directory_id,
            dialer=environment.dialer,
            fetcher=fetcher,
            log=environment.log,
        )

    def make_listener(
        self, listeners: Listeners, *, overview: MemberOverview, more_routes: Sequence[PeerRoute]
    ) -> PeerListener:
        survey = self.survey
        statements = statement_route(partial(survey.respond, None))
        return PeerListener(
            listeners=listeners,
            transport=self.transport,
            handler=self._handler,
            wall_clock=self._environment.wall_seconds,
            log=self._environment.log,
            overview=overview.get,
            isolates_errors=self._environment.contains_defects,
            more_routes=[self.meetings.route(survey.peer_urls, survey.respond), statements, *more_routes],
        )
