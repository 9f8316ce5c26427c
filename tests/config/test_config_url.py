import pytest

from trioetcd.config import ConfigError, Url, parse_url, parse_urls, same_urls


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://localhost:2379", Url("http", "localhost", 2379)),
        ("http://127.0.0.1:0", Url("http", "127.0.0.1", 0)),
        (" http://[::1]:2380 ", Url("http", "::1", 2380)),
        ("http://etcd-0.etcd:2380", Url("http", "etcd-0.etcd", 2380)),
        ("http://:2379", Url("http", "", 2379)),
        ("unix:///run/etcd.sock", Url("unix", "/run/etcd.sock", 0)),
        ("unix://localhost:1", Url("unix", "localhost:1", 0)),
    ],
)
def test_a_url_is_parsed_into_scheme_host_and_port(text: str, url: Url) -> None:
    assert parse_url(text) == url
    assert str(url) == text.strip()


@pytest.mark.parametrize(
    "text",
    [
        "foo",
        "ftp://h:1",
        "http://h",
        "http://h:x",
        "http://h:70000",
        "http://h:1/path",
        "http://h:1//",
        "unix://",
        "http://h:1?q",
        "http://u@h:1",
        "http://[::1:1",
        "http://",
        "127.0.0.1:2379",
    ],
)
def test_an_invalid_url_is_quoted_in_the_error(text: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        parse_url(text)
    assert repr(text) in str(refusal.value)


def test_only_the_https_and_unixs_schemes_are_secure() -> None:
    asks = {url: parse_url(url).is_secure for url in ("http://a:1", "https://a:1", "unix:///s", "unixs:///s")}
    assert list(asks.values()) == [False, True, False, True]


def test_a_trailing_slash_and_scheme_case_are_ignored() -> None:
    assert parse_url("HTTP://h:1/") == Url("http", "h", 1)


def test_duplicate_urls_are_removed_from_a_url_list() -> None:
    assert parse_urls("http://a:1,http://b:2,http://a:1/") == (Url("http", "a", 1), Url("http", "b", 2))


def test_a_url_list_keeps_its_order_and_must_not_be_empty() -> None:
    assert [url.port for url in parse_urls("http://a:3,http://a:1,http://b:2")] == [3, 1, 2]
    with pytest.raises(ConfigError, match="empty"):
        parse_urls(" , ")


def test_url_comparison_resolves_localhost_and_ignores_order_and_case() -> None:
    left = parse_urls("http://localhost:1,http://HOST:2")
    assert same_urls(left, parse_urls("http://host:2,http://127.0.0.1:1"))
    assert not same_urls(left, parse_urls("http://host:2"))
    assert same_urls(parse_urls("http://[::1]:1"), parse_urls("http://[0:0:0::1]:1"))
    assert same_urls(parse_urls("http://[FE80::A]:1"), parse_urls("http://[fe80::a]:1,http://[fe80:0::a]:1"))
    assert not same_urls(left, parse_urls("http://host:2,http://127.0.0.2:1"))


def test_only_ip_addresses_and_localhost_are_bindable() -> None:
    takes = {url: parse_url(url).is_bindable for url in ("http://localhost:1", "http://0.0.0.0:1", "http://[::]:1")}
    assert all(takes.values())
    assert not parse_url("http://example.com:1").is_bindable
    assert not parse_url("http://:1").is_bindable
    assert parse_url("http://0.0.0.0:1").is_unspecified
    assert not parse_url("http://127.0.0.1:1").is_unspecified
