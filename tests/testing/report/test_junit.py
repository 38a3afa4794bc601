"""The JUnit file is valid XML whatever its texts are, and only a valid verdict passes."""

from xml.etree import ElementTree

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.cluster.recording.records import Validity
from kvstore.testing.report import junit


def written(directory, *cases):
    junit.write(directory, cases, 3.0)
    return ElementTree.parse(directory / junit.FILE_NAME).getroot()


def test_only_a_valid_verdict_passes(tmp_path):
    root = written(tmp_path, *(junit.Case(each, each, "why", "details") for each in Validity))
    tags = {case.get("name"): [child.tag for child in case] for case in root.iter("testcase")}
    assert tags == {"valid": ["system-out"], "invalid": ["failure"], "unknown": ["error"]}
    totals = [root.find("testsuite").get(name) for name in ("tests", "failures", "errors")]
    assert totals == ["3", "1", "1"]


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("junit")


@given(text=st.text(st.characters(exclude_categories=())))
@example(text="\x00\x1b[0m\udcff\ud800\uffff]]></failure>&")
def test_any_text_gives_one_failed_case(directory, text):
    root = written(directory, junit.Case(text, Validity.INVALID, text, f"a{text}z"))
    [failure] = root.iter("failure")
    assert (failure.text[0], failure.text[-1]) == ("a", "z")
