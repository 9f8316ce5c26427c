"""Programs do not load slow modules that they rarely need, and the import graph has no cycles."""

import subprocess
import sys
from graphlib import TopologicalSorter

import grimp
import pytest

RARE = {
    *("asyncio", "cryptography", "decimal", "dns", "email", "html", "http.client", "importlib.metadata", "jwt"),
    *("multiprocessing", "prometheus_client", "rich", "trioetcd.api.json_codec.general", "unittest", "yaml"),
    *(
        "trioetcd.frontend.http.pprof",
        "trioetcd.frontend.ui",
        "trioetcd.frontend.v2",
        "trioetcd.node.monitoring.collector",
    ),
}
OF_MEMBERS = {"plyvel", "structlog", "trioetcd.config", "trioetcd.node", "trioetcd.raft", "trioetcd.storage"}
OF_JSON_AND_TLS = {"h11", "msgspec", "trioetcd.net.http11", "trioetcd.net.tls.contexts"}
OF_MSGSPEC = {"decimal"}  # imported by its C extension
PROGRAMS = {
    "import trioetcd.cli.main": {*RARE, *OF_MEMBERS, *OF_JSON_AND_TLS, "trio", "trioetcd.api", "trioetcd.client"},
    "import trioetcd.client": {*RARE, *OF_MEMBERS, *OF_JSON_AND_TLS, "click"},
    "import trioetcd.cli.ctl.keys": {*RARE, *OF_MEMBERS, *OF_JSON_AND_TLS},
    "import trioetcd.cli.member.serve_command, trioetcd.cli.member.serve, trioetcd.nursery_server": RARE - OF_MSGSPEC,
}


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.rpartition(" ")[2])
def test_entry_points_do_not_import_rarely_needed_modules_at_startup(program: str) -> None:
    command = [sys.executable, "-c", f"{program}; import sys; print(*sys.modules)"]
    loaded = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert PROGRAMS[program].intersection(loaded) == set()


def test_modules_have_no_import_cycles() -> None:
    """The graph includes imports inside functions and `TYPE_CHECKING` blocks."""
    graph = grimp.build_graph("trioetcd", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert "trioetcd.client.transport.secure" in imports["trioetcd.client.transport.endpoints"]  # a lazy import
    TopologicalSorter(imports).prepare()  # raises CycleError, which lists the cycle
