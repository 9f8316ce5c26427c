"""Checks that a member can read its keys and open its listeners, before it creates any files."""

import trio

from trioetcd.config import MemberConfig
from trioetcd.node.auth.tokens import make_tokens
from trioetcd.node.environment import Environment, listening


async def check_environment(config: MemberConfig, environment: Environment) -> None:
    """Fail early if a key is unusable, or an address is in use.

    No files have been created yet, so the next attempt still counts as a first start. The listeners are closed again
    because other starting members would otherwise connect and wait for a response.
    """
    make_tokens(
        config,
        is_replaying=lambda: False,
        secrets=environment.secrets,
        clock=trio.current_time,
        wall_seconds=environment.wall_seconds,
        read_file=environment.read_file,
    )
    async with (
        listening(environment.peer_network or environment.network, config.listen_peer_urls),
        listening(environment.network, config.listen_client_urls + config.listen_client_http_urls),
        listening(environment.network, config.listen_metrics_urls),
    ):
        pass
