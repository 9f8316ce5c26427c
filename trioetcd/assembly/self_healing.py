"""Constructs the parts of a running member that `--auto-replace` enables."""

import trio

from trioetcd.config import MemberConfig
from trioetcd.node.background.publish import Publisher
from trioetcd.node.components import Components
from trioetcd.node.environment import Environment
from trioetcd.node.service.registry import Services
from trioetcd.node.service.replacement import ReplacementService
from trioetcd.node.supervisor import Run
from trioetcd.peer.calls.replacement import replacement_route
from trioetcd.peer.server import PeerRoute
from trioetcd.peer.transport import Transport


class SelfHealing:
    """The peer routes that replace other members, and the advisory tasks that complete this member's replacement."""

    def __init__(
        self,
        config: MemberConfig,
        environment: Environment,
        components: Components,
        services: Services,
        transport: Transport,
        publisher: Publisher,
    ) -> None:
        self.routes: list[PeerRoute] = []
        self.tasks: list[Run] = []
        self._is_promoted: trio.Event | None = None
        self._timeout_seconds = config.request_timeout_seconds
        if not config.auto_replace:
            return
        from trioetcd.startup.join.auto_replace import OwnPromotion  # noqa: PLC0415 # it loads the client

        service = ReplacementService(
            config=config,
            components=components,
            cluster=services.cluster,
            received_bytes=transport.received_bytes,
            log=environment.log,
        )
        promotion = OwnPromotion(
            member_id=transport.local.member_id,
            machine=components.machine,
            cluster=services.cluster,
            wait_published=publisher.wait_servable,
            log=environment.log,
        )
        self.routes.append(
            replacement_route(service, cluster_id=transport.local.cluster_id, timeouts=transport.timeouts)
        )
        self.tasks.append(promotion.run)
        self._is_promoted = promotion.is_done

    async def wait_promoted(self) -> None:
        """Wait briefly for a pending promotion. Clients expect a voter at this address, and a learner rejects them."""
        if self._is_promoted is not None:
            with trio.move_on_after(self._timeout_seconds):
                await self._is_promoted.wait()
