"""The table of paths in docs/HTTP_PATHS.md matches the RPCs."""

from scripts.path_table import PAGE, render
from trioetcd.api.services import RPCS


def test_the_http_page_lists_every_path():
    page = PAGE.read_text()
    assert page == render(), "docs/HTTP_PATHS.md is out of date: run `make generate`"
    assert [path for rpc in RPCS for path in rpc.http_paths if f"`{path}`" not in page] == []
