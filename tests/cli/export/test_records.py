"""Any bytes survive a file, in every form that people save it in, and a bad file names its line."""

import io
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cli.export import json_objects
from kvstore.cli.export.records import BadFile, line_of, read_records
from kvstore.client import Entry

DATA = st.binary() | st.text().map(str.encode)
LINES = '{"key": "a", "value": "é\\r\\n"}\n{"key": "b", "value": ""}\n'
RECORDS = [json.loads(line) for line in LINES.splitlines()]
KVS = [
    {"key": "YQ==", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "w6kNCg=="},
    {"key": "Yg==", "create_revision": 3, "mod_revision": 3, "version": 1},
]
RESPONSE = {"header": {"revision": 3}, "kvs": KVS, "count": 2}


def read(data):
    return [(record.key, record.value) for record in read_records(io.BytesIO(data))]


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
    assert read(text.encode(encoding)) == [(b"a", "é\r\n".encode()), (b"b", b"")]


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
