"""A mapping that somebody has typed gives the values that they see, or an error with its line."""

import io
import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from kvstore.transfer import json_objects, mappings
from kvstore.transfer.records import BadFile, read_records

TEXT = st.text(st.characters(codec="utf-8"))
VALUES = st.recursive(
    TEXT | st.integers() | st.booleans() | st.none(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXT, inner, max_size=3),
    max_leaves=8,
)


def read(text, encoding="utf-8", **options):
    records = read_records(io.BytesIO(text.encode(encoding)), **options)
    return {record.key.decode(): record.value.decode() for record in records}


@pytest.mark.parametrize(
    "typed",
    ["007", "no", "On", "1.10", "1e3", "0x1F", "1_000", "12:30", "2027-01-09", "~", "True", "null"],
)
def test_a_scalar_is_stored_as_it_was_typed(typed):
    assert read(f"a: {typed}  # a comment\n{typed}: '{typed}'") == {"a": typed, typed: typed}


def test_a_number_in_json_keeps_its_spelling():
    huge = "9" * 5000
    found = read(f'{{"a": 1.10, "b": -1E+3, "c": null, "d": {huge}, "e": [1.10, {huge}]}}')
    assert found == {"a": "1.10", "b": "-1E+3", "c": "null", "d": huge, "e": f"[1.10,{huge}]"}


def test_only_what_json_could_spell_keeps_its_type_inside_a_value():
    text = "a: {n: 1.10, z: 007, no: no, t: True, q: 'true', s: !!str 1, e: , l: [~, é]}\nb:"
    expected = '{"n":1.10,"z":"007","no":"no","t":true,"q":"true","s":"1","e":null,"l":[null,"é"]}'
    assert read(text) == {"a": expected, "b": ""}


@given(st.dictionaries(TEXT.map("k{}".format), VALUES), st.sampled_from([None, 2]), st.booleans())
def test_both_syntaxes_give_back_what_their_own_writers_wrote(data, indent, escapes):
    found = read(json.dumps(data, indent=indent, ensure_ascii=escapes))
    decoded = {k: v if isinstance(data[k], str) else json.loads(v) for k, v in found.items()}
    assert decoded == data

    class Dumper(yaml.SafeDumper):
        """PyYAML leaves a string such as 1e3 unquoted, which later YAML takes for a number."""

    Dumper.add_representer(
        str, lambda dumper, text: dumper.represent_scalar("tag:yaml.org,2002:str", text, '"')
    )
    assert read(yaml.dump(data, Dumper=Dumper, sort_keys=False, indent=indent)) == found


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize(
    "text",
    [
        "a: é\nb: |\n  x\n  y\n",
        "\r\n\r\n  a: é\r\n  b: |\r\n    x\r\n    y\r\n",
        '%YAML 1.2\n---\n# keys\na: é\nb: "x\\ny\\n"\n...\n---\n',
        '\r\n {\r\n\t"a": "\\u00e9",\r\n\t"b": "x\\ny\\n"\r\n}',
    ],
)
def test_every_way_of_saving_gives_the_same_keys(text, encoding, monkeypatch):
    monkeypatch.setattr(json_objects, "CHUNK_BYTES", 7)
    assert read(text, encoding) == {"a": "é", "b": "x\ny\n"}


@pytest.mark.parametrize(
    "data",
    [
        {},
        {"count": "0"},
        {"header": "a", "more": "b"},
        {"error": "none"},
        {"key": "a", "host": "b", "port": "c"},
    ],
)
def test_a_mapping_may_have_the_field_names_of_other_formats(data):
    assert read(json.dumps(data)) == data


def test_an_object_that_may_be_a_misspelt_record_is_refused_and_the_advice_works():
    text = '{"value": "1", "name": "a"}'
    with pytest.raises(BadFile, match=r"line 1: there is no field 'name'.*the line ---"):
        read(text)
    assert read(f"---\n{text}") == {"value": "1", "name": "a"}


def test_an_export_that_failed_before_its_first_key_is_not_a_mapping():
    with pytest.raises(BadFile, match="the export did not finish"):
        read(json_objects.FAILED_RECORD)


def test_own_keys_win_over_merged_ones_wherever_they_stand():
    text = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc: {x: 3, <<: [*a, *b]}\n<<: *b\nz: own"
    found = read(text)
    assert json.loads(found["c"]) == yaml.safe_load(text)["c"] == {"x": 3, "y": 1, "z": 2}
    assert (found["y"], found["z"]) == ("2", "own")


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("a: 1\nb: 1\n'a': 1", 'the key "a" is in line 1 already'),
        ('{"a": 1,\n"b": 1,\n"\\u0061": 1}', 'the key "a" is in line 1 already'),
        ("a:\n  x: 1\n  x: 2", 'the key "x" is in line 2 already'),
        ('{"a": {\n"x": 1,\n"x": 2}}', 'the key "x" is in line 2 already'),
        ('{"a": 1,\n"b": 2\n"c": 3}', "this is not JSON"),
        ('{\n"a": 1,\n"b": "\\ud800"}', "the value has half of a surrogate pair"),
        ("a: 1\nb:\n\tc: 2", r"this is not YAML .*Line 3 has '\\t', where YAML needs a space"),
        ("a:\n  b:\xa01\n  c: 2", r"this is not YAML .*Line 2 has '\\xa0'"),
        ("a: 1\nb: 2\nc: d: e", "this is not YAML"),
        ("a: 1\nb: 2\nc: \x1b[0m", r"YAML does not allow the character '\\x1b'"),
        ("a: 1\nb: 2\nc: !env HOME", "the tag !env is not supported"),
        ("a: 1\nb: 2\nc: *star", r"the alias \*star names no earlier value"),
        ("a: 1\nb: 2\nc: &c [*c]", r"the alias \*c names no earlier value"),
        ("a: 1\nb: 2\n[c]: 3", "a key is a mapping or a list"),
        ("a: 1\nb: 2\n'': 3", "the key is empty"),
        ("a: 1\nb: 2\n<<: 3", "<< can merge only mappings"),
        ("a: 1\n---\nb: 2", "a second document begins"),
        ("\n\n{a: 1}", "this is not JSON. If it is YAML, begin the file with the line ---"),
        ("# keys\n\n- a: 1", "expected a mapping"),
        ("# keys\n\nHOST=a", "expected a mapping"),
    ],
)
def test_a_mistake_is_named_with_its_line(text, why):
    with pytest.raises(BadFile, match=f"^line 3: {why}"):
        read(text)


def test_a_file_of_comments_is_not_taken_for_an_empty_mapping():
    with pytest.raises(BadFile, match=r"holds no mapping.*\{\}"):
        read("# a: 1\n")
    assert read("# a: 1\n{}") == {}


@pytest.mark.parametrize("form", ["a: %s", '{"a": %s}'])
def test_nesting_is_limited(form):
    deepest = "[" * mappings.MAX_DEPTH + "]" * mappings.MAX_DEPTH
    assert read(form % deepest) == {"a": deepest}
    for deeper in (f"[{deepest}]", "[" * 100_000 + "]" * 100_000):
        with pytest.raises(BadFile, match=r"^line 1: .*nest(ed|ing)"):
            read(form % deeper)


def test_aliases_can_get_around_neither_limit():
    chain = "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(200))
    with pytest.raises(BadFile, match=r"^line 102: a value is nested more than 100 deep"):
        read(f"a0: &a0 x\n{chain}")
    bomb = "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 10}]\n" for n in range(20))
    with pytest.raises(BadFile, match=r"^line 9: the aliases stand for more than 100,000,000"):
        read(f"a0: &a0 x\n{bomb}")


def test_thousands_of_keys_may_share_a_large_value():
    shared = "x" * 10_000
    found = read(f"a: &a {shared}\n" + "".join(f"k{n}: *a\n" for n in range(3000)))
    assert (len(found), set(found.values())) == (3001, {shared})
