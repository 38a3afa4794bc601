"""Any bytes survive a file, in every form that people save it in, and a bad file names its line."""

import base64
import io
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client import Entry
from kvstore.transfer import json_objects
from kvstore.transfer.records import BadFile, line_of, read_records

DATA = st.binary() | st.text().map(str.encode)
LINES = '{"key": "a", "value": "é\\r\\n"}\n{"key": "b", "value": ""}\n'
RECORDS = [json.loads(line) for line in LINES.splitlines()]
KVS = [
    {"key": "YQ==", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "w6kNCg=="},
    {"key": "Yg==", "create_revision": 3, "mod_revision": 3, "version": 1},
]
RESPONSE = {"header": {"revision": 3}, "kvs": KVS, "count": 2}


def read(data, encoding=None):
    return [
        (record.key, record.value) for record in read_records(io.BytesIO(data), encoding=encoding)
    ]


@given(st.lists(st.tuples(DATA.filter(bool), DATA)))
def test_any_bytes_come_back_from_one_printable_line_each(pairs):
    lines = [line_of(Entry(key, value, 1, 1, 1, 0)) for key, value in pairs]
    assert all(line.decode().removesuffix("\n").isprintable() for line in lines)
    assert read(b"".join(lines)) == pairs


def test_text_stays_readable():
    assert line_of(Entry("名".encode(), b"\xff", 1, 1, 1, 26)).decode() == (
        '{"key": "名", "value_base64": "/w==", "lease": "1a"}\n'
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize(
    "text",
    [
        LINES,
        LINES.replace("}\n", "}\r\n\r\n").rstrip(),
        LINES.replace("}\n", "}\n\ufeff"),
        json.dumps(RECORDS, indent=2),
        "".join(json.dumps(record, indent=2) for record in RECORDS),
        json.dumps(RESPONSE),
        json.dumps(RESPONSE, indent="\t", sort_keys=True),
        "\n".join(map(json.dumps, KVS)),
        '{"header": {}}' + LINES,
    ],
)
def test_every_layout_gives_the_same_records(text, encoding, monkeypatch):
    monkeypatch.setattr(json_objects, "CHUNK_BYTES", 7)
    fields = "base64" if "_revision" in text else None
    assert read(text.encode(encoding), fields) == [(b"a", "é\r\n".encode()), (b"b", b"")]


@given(st.text("abcd/5432", min_size=4, max_size=4), st.sampled_from(["create", "mod"]))
def test_text_that_is_also_base64_is_read_as_stated_and_never_guessed(text, revision):
    plain = {"key": text, "value": text}
    bare, listed = (
        json.dumps(each).encode() for each in (plain, plain | {f"{revision}_revision": 2})
    )
    with pytest.raises(BadFile, match=r"--encoding=base64 .* --encoding=text"):
        read(listed)
    assert read(bare, "text") == read(listed, "text") == [(text.encode(),) * 2]
    assert read(bare, "base64") == read(listed, "base64") == [(base64.b64decode(text),) * 2]


def test_etcdctls_records_without_their_revisions_are_not_taken_for_text():
    encoded = b'{"key": "cG9ydA==", "value": "NTQzMg=="}'
    with pytest.raises(BadFile, match="every key and value is valid base64"):
        read(encoded)
    assert read(b'{"key": "port", "value": "5432"}') == [(b"port", b"5432")]
    assert read(encoded + b'{"key": "a", "value": ""}')[0] == (b"cG9ydA==", b"NTQzMg==")


def test_records_are_read_across_chunks_with_their_lines():
    sizes = [0, 300_000, 1, 700_000, *range(2000)]
    data = "".join(json.dumps({"key": "k", "value": "é" * size}) + "\n" for size in sizes).encode()
    found = [(record.line, len(record.value) // 2) for record in read_records(io.BytesIO(data))]
    assert found == list(enumerate(sizes, 1))


@pytest.mark.parametrize(
    ("third", "why"),
    [
        (b'{"key": "c", "value": "cut', "this is not JSON"),
        (b"key,value", "this is not JSON"),
        (b'{"key": "c", "value": "caf\xe9"}', "this is not UTF-8"),
        (b'{"key": "c", "vaule": "1"}', "there is no field 'vaule'; did you mean value"),
        (b'{"key": "c"}', 'expected either "value" or "value_base64"'),
        (b'{"header": {}, "kvs": 5}', "expected '\\[', not '5'"),
        (b'{"key": "c", "value": 1}', "the value must be a string"),
        (b'{"key": "c", "value": "1", "value": "2"}', "a field occurs twice"),
        (b'{"key": "", "value": ""}', "the key is empty"),
        (b'{"key": "c", "value_base64": "!"}', "the value is not base64"),
        (b'{"key": "\\ud800", "value": ""}', "the key has half of a surrogate pair"),
        (b'"c"', "expected an object"),
        (b'[{"key": "c", "value": ""}', "expected ',', not the end"),
        (b'{"kvs": [], "more": true}', '"more" is true'),
        (b'{"header": {}, "count": 2}', "this listing counts keys but has none"),
        (b'{"header": {}, "kvs": [], "count": "2"}', "this listing counts keys but has none"),
        (b'{"header": {}, "deleted": 1}', "this is not the output of get"),
        (b'!"key": "c", "value": ""}', "the export did not finish"),
        (b'{"key": "c", "value": ""', "this is not JSON .*may be cut off"),
        (b"[" * 100_000, "this JSON is nested too deeply"),
    ],
    ids=lambda each: str(each)[:30],
)
def test_a_fault_is_named_with_its_line(third, why):
    with pytest.raises(BadFile, match=f"^line 3: {why}"):
        read(LINES.encode() + third)
