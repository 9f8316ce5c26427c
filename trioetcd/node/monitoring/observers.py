"""Sets up the call observers that the configuration enables."""

from trioetcd.config import MemberConfig
from trioetcd.metrics import Metrics
from trioetcd.node.components import Components
from trioetcd.node.environment import Environment
from trioetcd.node.monitoring.audit import AuditLog
from trioetcd.node.monitoring.calls import CallMonitor, Observer, log_calls
from trioetcd.node.monitoring.traces import Tracer


class Observers:
    """Creates and registers the call observers. `audit` and `tracer` are None when disabled."""

    def __init__(
        self, *, config: MemberConfig, environment: Environment, components: Components, metrics: Metrics
    ) -> None:
        log, clock = environment.log, environment.stopwatch
        write = environment.write_audit
        self.audit = write and AuditLog(
            write=write,
            wall_seconds=environment.wall_seconds,
            clock=clock,
            is_auth_enabled=components.authenticator.is_on,
            log=log,
        )
        self.tracer = config.tracing and Tracer(
            config=config.tracing, random=environment.random, wall_seconds=environment.wall_seconds
        )
        observers: list[Observer] = []
        if config.log.level == "debug":
            observers.append(log_calls(log))
        if config.metrics == "extensive":
            observers.append(Observer(lambda call: metrics.handling.observe(call.rpc, call.seconds)))
        if self.audit is not None:
            observers.append(Observer(self.audit.observe, self.audit.wants))
        if self.tracer is not None:
            observers.append(Observer(self.tracer.observe))
        metrics.rpcs.watch(
            CallMonitor(
                clock=clock,
                log=log,
                slow_seconds=config.slow_request_seconds,
                work=components.slow_work,
                user_of=lambda context: components.authenticator.identify(context).username,
                observers=observers,
            )
        )
