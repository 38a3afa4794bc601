"""A key or a name in the log cannot control the terminal that shows it."""

import json
import logging

import pytest

from kvstore.server.observability.log import ConsoleFormatter, JsonFormatter

TRAP = "é\x1b]52;c;aGk=\x07\x9b2J\x7f\r\udc9b"
RECORD = logging.makeLogRecord({"msg": TRAP, "key": TRAP})


@pytest.mark.parametrize(
    "formatter", [JsonFormatter(), ConsoleFormatter()], ids=["json", "console"]
)
def test_a_line_has_no_control_character(formatter):
    assert formatter.format(RECORD).replace("\t", "").isprintable()


def test_the_escapes_do_not_change_what_a_parser_reads():
    line = json.loads(JsonFormatter().format(RECORD))
    assert line["msg"] == line["key"] == TRAP
