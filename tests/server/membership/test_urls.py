"""Which texts are member URLs."""

from itertools import permutations, product

import pytest

from kvstore.server.membership.urls import (
    UrlError,
    check_url,
    is_tls,
    is_unix,
    parse_urls,
    split_host_port,
)

HOSTS = ("a", "A.example", "127.0.0.1", "[::1]", "[fe80::1%25lo]", "", "ü", "a!~", "a" * 63)
GOOD = {
    "scheme": ("http://", "https://"),
    "host": HOSTS,
    "port": (":0", ":080", ":65535"),
    "rest": ("",),
}


def check_refused(url, reason):
    with pytest.raises(UrlError, match=reason) as caught:
        check_url(url)
    assert str(caught.value).endswith(url)


def test_a_scheme_a_host_and_a_port_are_a_url_that_stays_as_written():
    for scheme, host, port, _ in product(*GOOD.values()):
        url = scheme + host + port
        assert check_url(url) == url
        assert split_host_port(url) == (host.strip("[]"), int(port[1:]))
        assert (is_tls(url), is_unix(url)) == (scheme == "https://", False)


def test_a_unix_url_may_have_any_path():
    for scheme, path in product(("unix", "unixs"), ("a", "a:1", "/run/a b", "a://b", "\x80")):
        url = f"{scheme}://{path}"
        assert (check_url(url), is_tls(url), is_unix(url)) == (url, scheme == "unixs", True)
        check_refused(scheme, "scheme must be")


@pytest.mark.parametrize(
    ("part", "texts", "reason"),
    [
        ("scheme", ("", "://", "ftp://", "http:/"), "scheme must be"),
        ("host", ("::1", "a:b", "[::1", "::1]", "[::1]a", "a[::1]"), "host:port"),
        ("host", ("user@a", "a..b", "a" * 64, "a b"), "host is not valid"),
        ("port", ("", "1", ":", ":x", ":-1", ":+1", ":1_0", ":٢"), "host:port"),
        ("port", (":65536", ":100000"), "above 65535"),
        ("rest", ("/", "/a", "/a://b", "?a", "#a"), "must not contain a path"),
    ],
)
def test_a_url_with_one_wrong_part_is_refused_for_that_part(part, texts, reason):
    for parts in product(*(GOOD | {part: texts}).values()):
        check_refused("".join(parts), reason)


def test_no_url_has_a_control_character():
    """The peer handshake separates URLs by newlines."""
    for url, code in product(("http://ab:12", "unix://ab"), (*range(32), 127)):
        for at in range(len("http://"), len(url) + 1):
            check_refused(url[:at] + chr(code) + url[at:], "control character")


def test_a_url_that_cannot_be_split_is_named():
    for url in ("http://a", "http://a:b:1"):
        with pytest.raises(ValueError, match=url):
            split_host_port(url)


def test_a_list_is_split_at_commas_stripped_and_sorted():
    urls = ("http://a:2", "http://b:1", "unix://a")
    for count, comma in product(range(4), (",", " ,\n\t")):
        for order in permutations(urls[:count]):
            assert parse_urls(comma.join(order)) == urls[:count]
