"""Writes a run's verdicts as JUnit XML, which CI systems show as test results."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple
from xml.etree import ElementTree

from kvstore.cluster.recording.records import Validity
from kvstore.text.words import printable

FILE_NAME: Final = "report.junit.xml"
"""Not junit.xml, which the program under test may write into the same folder."""
SUITE: Final = "kvstore chaos"
_TAGS: Final = {Validity.INVALID: "failure", Validity.UNKNOWN: "error"}
"""Unknown is not "skipped", because CI systems show a suite with skipped tests as passed."""
_NOT_IN_XML: Final = re.compile("[\ufffe\uffff]")
"""The characters that XML forbids and `printable` keeps."""


class Case(NamedTuple):
    """A verdict, its reason in one sentence, and the text that explains it."""

    name: str
    validity: Validity
    message: str
    details: str


def write(directory: Path, cases: Sequence[Case], seconds: float) -> None:
    """Write the file into a directory. `seconds` is the duration of the whole run."""
    totals = {
        "name": SUITE,
        "tests": str(len(cases)),
        "failures": str(sum(case.validity is Validity.INVALID for case in cases)),
        "errors": str(sum(case.validity is Validity.UNKNOWN for case in cases)),
        "time": f"{seconds:.3f}",
    }
    root = ElementTree.Element("testsuites", totals)
    suite = ElementTree.SubElement(root, "testsuite", totals, skipped="0")
    for case in cases:
        element = ElementTree.SubElement(suite, "testcase", classname=SUITE, name=_text(case.name))
        element.set("time", f"{seconds / len(cases):.3f}")  # readers add up the cases' times
        if tag := _TAGS.get(case.validity):
            body = ElementTree.SubElement(
                element, tag, type=case.validity.value, message=_text(case.message)
            )
        else:
            body = ElementTree.SubElement(element, "system-out")
        body.text = _text(case.details)
    ElementTree.indent(root)
    ElementTree.ElementTree(root).write(directory / FILE_NAME, "utf-8", xml_declaration=True)


def _text(text: str) -> str:
    return _NOT_IN_XML.sub(lambda found: f"\\u{ord(found[0]):04x}", printable(text))
