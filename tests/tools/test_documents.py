"""The reader of the YAML and JSON files that `auth apply` and `import --format map` take."""

import json
from pathlib import Path

import pytest

from trioetcd.cli.ctl.text_input import read_document
from trioetcd.tools import documents
from trioetcd.tools.documents import DEPTH_MAX, FILE_BYTES_MAX, Value
from trioetcd.tools.errors import InvalidInput


@pytest.fixture
def read(tmp_path: Path):
    def read(content: str | bytes, name: str = "file") -> Value:
        (file := tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return read_document(file).root

    return read


def plain(value: Value) -> object:
    if isinstance(value.data, dict):
        return {name.decode(): plain(one) for name, one in value.data.items()}
    return value.data.decode() if isinstance(value.data, bytes) else value.data


@pytest.mark.parametrize(
    "text", ["no", "1.10", "010", "1e3", "0x1F", "1_000", "12:30", "2001-01-01", "=", "1\xa0km", "YQ=="]
)
def test_scalars_stay_as_typed(read, text: str):
    assert plain(read(f"{text}: {text}")) == {text: text}


def test_json_that_pyyaml_rejects_or_alters_is_read_exactly(read):
    mapping = {"x" * 2000: '\x7f \x85 \u2028 \xa0 😀 \\" \n', "<<": "null", "\xa0": {}}
    for options in ({}, {"ensure_ascii": False}, {"indent": "\t", "separators": (",", "\n:")}):
        assert plain(read(json.dumps(mapping, **options))) == mapping
    assert plain(read('{"a":1.10,"b":-0,"c":1E3,"d":true}')) == {"a": "1.10", "b": "-0", "c": "1E3", "d": "true"}
    assert plain(read('a: "\\ud83d\\ude00"')) == {"a": "😀"}


@pytest.mark.parametrize("text", ["a: |\n  é\n  x\nb:\n  - {c: d}\n", '{\n"a": "é",\n"b": [\n{"c": 1}]}\n'])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])
def test_a_bom_crlf_or_utf16_changes_neither_values_nor_lines(read, text: str, encoding: str):
    assert read(f"\ufeff{text}".replace("\n", "\r\n").encode(encoding)) == read(text)


@pytest.mark.parametrize("text", ["a: 1\n---", "---\n# license\n---\na:\t1\n...\n---\n\n---\n"])
def test_empty_documents_are_ignored(read, text: str):
    assert plain(read(text)) == {"a": "1"}
    assert read("---\n---\n").data is None


@pytest.mark.parametrize("rest", ['/* old */ "b": 2}', '"b": }', '"b": hunter2}', '"b": 1 2}', '"b": 1,}', '"b": 1,5}'])
def test_invalid_json_is_not_read_as_yaml(read, rest: str):
    text = f'{{"a": 1,\n{rest}'
    for name in ("file.json", "pipe"):
        with pytest.raises(InvalidInput, match=r"cannot be read as JSON: .* in line 2") as caught:
            read(text, name)
        assert "hunter2" not in str(caught.value)
    assert read(text, "file.yaml").kind == read(f"---\n{text}", "pipe").kind == "a mapping"


@pytest.mark.parametrize("comment", ["/* old */ ", "/**/ /* a\nb */", "// old\n"])
def test_json_after_a_comment_is_not_read_as_yaml(read, comment: str):
    with pytest.raises(InvalidInput, match="cannot be read as JSON"):
        read(comment + '{"a": 1}', "pipe")
    assert plain(read('/*: {"a": 1}', "pipe")) == {"/*": {"a": "1"}}


@pytest.mark.parametrize("name", ["appsettings.json", "pipe"])
@pytest.mark.parametrize(
    "text",
    [
        '{"a": "http://a/*",\n// "b": "hunter2"\n}',
        '\n/* hunter2 */ {"a": 1}',
        '{"a": [1],\n"b": 2// hunter2\n}',
        '{"a": "\\"//"}\r\n// hunter2',
    ],
)
def test_a_comment_in_json_is_named(read, text: str, name: str):
    with pytest.raises(
        InvalidInput, match=r"in line 2, column \d+, which is a comment; .* remove all comments"
    ) as caught:
        read(text, name)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("text", ["a: //host/*", '{"a": http://host/*}', '{"a": "//",}'])
def test_slashes_in_a_value_are_no_comment(read, text: str):
    with pytest.raises(InvalidInput, match=r"end its name with \.yaml") as caught:
        read(text, "file.json")
    assert "which is a comment" not in str(caught.value)


@pytest.mark.parametrize("text", ["", "a: 1", "{'a': None}"])
def test_a_file_that_is_named_json_must_be_json(read, text: str):
    with pytest.raises(InvalidInput, match="cannot be read as JSON"):
        read(text, "FILE.JSON")


def test_merges_follow_the_yaml_specification(read):
    merged = plain(read("a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc: {x: 3, <<: [*a, *b]}"))["c"]
    assert merged == {"x": "3", "y": "1", "z": "2"}


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ('\n{"a": 1, "a": 2}', "line 2: 'a' is already in line 2"),
        ("a: 1\n'a': 2", "line 2: 'a' is already in line 1"),
        ("a: 1\nb: {{ template }}", "line 2: a name must be text"),
        ("a: 1\nb: !vault hunter2", "line 2: only the tags"),
        ("a: 1\nb: !!binary hunter2", "line 2: the text after !!binary"),
        ('a: 1\nb: "\\ud83d"', "line 2: a .u escape"),
        ("a:\n\xa0\xa0b: 1", "line 2: replace the no-break space"),
        ("a: 1\nb\xa0: 1", "line 2: replace the no-break space"),
        ("a:\xa01\nb: 1", "no-break space .* in line 1"),
        ("a: 1\n---\nb: 2", "another document in line 2"),
        ("---\n---\na: 1\n---\n---\nb: 2", "another document in line 5"),
        ("a: 1\n--- null", "another document in line 2"),
        (b"a: 1\nb: \xe9", r"not valid UTF-8 \(line 2\)"),
        ("a: &a {b: *a}", "an alias contains itself"),
        ("a: &a {<<: *a}", "merges a mapping into itself"),
        pytest.param("#" * (FILE_BYTES_MAX + 1), "limit of 8 MiB", id="large"),
    ],
)
def test_an_ambiguous_or_broken_file_is_refused(read, content: str | bytes, problem: str):
    with pytest.raises(InvalidInput, match=problem) as caught:
        read(content)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("name", ["a", '"a"'])
def test_nesting_is_limited(read, name: str):
    def nested(depth: int) -> str:
        return f"{{{name}: " * depth + "1" + "}" * depth

    assert read(nested(DEPTH_MAX)).kind == "a mapping"
    for depth, problem in ((DEPTH_MAX + 1, "limit of 64 levels"), (20_000, "limit of 64 levels|nested too deeply")):
        with pytest.raises(InvalidInput, match=problem):
            read(nested(depth))


@pytest.mark.parametrize(
    ("first", "doubled", "limit"),
    [
        ("{}", "{a: *N, b: *N}", "1,000 values"),
        ("{}", "{<<: [*N, *N]}", "1,000 values"),
        ("x" * 999, "[*N, *N]", "MiB"),
    ],
    ids=["aliases", "merges", "text"],
)
def test_aliases_cannot_expand_without_bound(read, monkeypatch, first: str, doubled: str, limit: str):
    monkeypatch.setattr(documents, "VALUES_MAX", 1000)
    monkeypatch.setattr(documents, "EXPANDED_BYTES_MAX", 100_000)
    lines = [f"n0: &n0 {first}", *(f"n{n + 1}: &n{n + 1} {doubled.replace('N', f'n{n}')}" for n in range(50))]
    with pytest.raises(InvalidInput, match=f"aliases expanded, the file exceeds the limit of .*{limit}"):
        read("\n".join(lines))
