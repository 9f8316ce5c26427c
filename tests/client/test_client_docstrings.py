"""The docstrings of all three clients explain every option, and their examples run as written."""

import ast
import inspect
import re
import textwrap
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from scripts import wrappers
from tests.client.flavors import FLAVORS, PATIENCE_SECONDS
from trioetcd import client as trio_api
from trioetcd.client import aio, blocking
from trioetcd.testing.server import MemoryServer

PACKAGE = Path(trio_api.__file__).parent
FENCED = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
INDENTED = re.compile(r"\n\n((?: {4}.*\n|\n(?= {4}))+)")
IS_CODE = re.compile(r"\b(client|txn)\.\w+\(|\bconnect\(")
MODULES = {"aio.py": ("asyncio", aio), "blocking.py": ("blocking", blocking)}


def docstrings():
    for path in sorted(PACKAGE.rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            is_documented = isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
            if is_documented and (text := ast.get_docstring(node)):
                yield path.name, getattr(node, "name", "module"), text + "\n"


def examples():
    for file, name, text in docstrings():
        for code in (*FENCED.findall(text), *INDENTED.findall(FENCED.sub("", text))):
            if IS_CODE.search(code):
                yield pytest.param(file, textwrap.dedent(code), id=f"{file}-{name}")


def public_functions(module):
    for name in module.__all__:
        if inspect.isfunction(value := getattr(module, name)):
            yield value
        elif inspect.isclass(value):
            for key, method in inspect.getmembers(value, inspect.isfunction):
                if not (key.startswith("_") or key in wrappers.CLASSES.get(name, ())):
                    yield method


@pytest.mark.parametrize("module", [trio_api, aio, blocking], ids=list(FLAVORS))
def test_every_option_is_explained(module):
    missing = [
        f"{function.__qualname__}({name})"
        for function in public_functions(module)
        for name, parameter in inspect.signature(function).parameters.items()
        if parameter.default is not parameter.empty or parameter.kind is parameter.KEYWORD_ONLY
        if not re.search(rf"`{name}[`=]|^ +{name}: ", function.__doc__ or "", re.MULTILINE)
    ]
    assert missing == []


class Done(Exception):
    """Ends an example that would loop forever."""


def test_no_example_has_lost_its_indentation():
    statement = re.compile(r"^(async |await |with client|for \w+ in client).*[:(]$", re.MULTILINE)
    assert [f"{file}-{name}" for file, name, text in docstrings() if statement.search(FENCED.sub("", text))] == []
    assert len([*examples()]) > 30


@pytest.mark.parametrize(("file", "code"), [*examples()])
def test_an_example_runs(file, code):
    kind, module = MODULES.get(file, ("trio", trio_api))

    def use(*values):
        raise Done

    async def use_async(*values):
        raise Done

    async def main():
        async with FLAVORS[kind].connect(etcd.endpoints) as client, client.mirror("config/", prefix=True) as config:
            act = use if kind == "blocking" else use_async
            names = vars(trio_api) | vars(module) | {"send": act, "serve": act, "file": SimpleNamespace(write=act)}
            names |= {"client": getattr(client, "target", client), "config": getattr(config, "target", config)}
            if kind == "blocking":
                names["client"] = names["client"].within(PATIENCE_SECONDS)
            with suppress(Done):
                if (running := eval(program, names | {"print": use})) is not None:
                    await running

    with MemoryServer() as etcd, etcd.connect() as setup:
        source = code.replace("http://127.0.0.1:2379", etcd.endpoints[0])
        program = compile(source, file, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
        if "observe" in code:
            leader = setup.lease_grant(600)
            setup.put(f"scheduler/{leader.ID:x}", lease=leader)
        for is_used in (False, True):
            setup.queue("mails").put("mail")
            if is_used:
                setup.put("config/color", "blue")
                setup.put("hosts/1")
                etcd.compact()
            if "trio.run(" in code:
                exec(program, {})
            else:
                FLAVORS[kind].run(main)


def run_blocking(method, client):
    code = INDENTED.findall(inspect.getdoc(method))[0]
    exec(textwrap.dedent(code), vars(trio_api) | vars(blocking) | {"client": client})


def test_the_example_of_transact_can_be_repeated_after_a_lost_response(etcd):
    with etcd.connect() as client:
        client.put("from", "value")
        etcd.lose_response()
        with pytest.raises(trio_api.Unavailable):
            run_blocking(blocking.Client.transact, client)
        run_blocking(blocking.Client.transact, client)
        assert (client.get_value("from"), client.get_value("to")) == (None, b"value")


def test_the_example_of_lock_leaves_no_key_under_the_name_of_its_lock(etcd):
    """etcd's Go client would take that key for a holder, and wait forever."""
    (name,) = re.findall(r'client\.lock\("(.*?)"', blocking.Client.lock.__doc__)
    with etcd.connect() as client:
        run_blocking(blocking.Client.lock, client)
        assert client.get("", prefix=True).count == 1
        assert client.get(f"{name}/", prefix=True).count == 0
