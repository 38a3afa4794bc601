"""The lines and tables that the terminal and the page both show."""

import time
from datetime import datetime
from typing import Any, Final

from kvstore.dashboard.calls.call import Call
from kvstore.dashboard.calls.totals import MAX_DISTINCT
from kvstore.pb import monitor_pb2
from kvstore.text.words import count, duration, human_bytes

_TOTALS: Final = "CALLS ERRORS BYTES TIME P99 CLIENT CONNECTIONS METHOD DISTINCT KEYS"
_WATCHES: Final = "WATCHES STREAMS BEHIND SENT CLIENT KEYS"


def line(call: Call) -> str:
    ended = _clock(call.time)
    start = f"{ended} {call.member} {call.client} {call.rpc.name} {call.request_words()}".rstrip()
    if call.phase == monitor_pb2.OPENED:
        return start
    size = human_bytes(call.request_bytes + call.response_bytes)
    return f"{start} → {call.outcome_words()} ({duration(call.seconds * 1e9)}, {size})"


def notice(text: str) -> str:
    return f"! {_clock(time.time())} {text}"


def _clock(unix_time: float) -> str:
    return datetime.fromtimestamp(unix_time).time().isoformat("milliseconds")


def summary(totals: dict[str, Any]) -> str:
    sentences = [f"{count(totals['calls'], 'call')} in {totals['seconds']:.1f} s."]
    if omitted := totals["omitted_rows"]:
        sentences.append(f"The table leaves out {count(omitted, 'smaller row')}.")
    gaps = [f"the monitor lost {count(totals['lost'], 'call')}"] if totals["lost"] else []
    if missing := totals["missing"]:
        gaps.append(f"{', '.join(missing)} {'were' if len(missing) > 1 else 'was'} missing")
    if gaps:
        sentences.append(f"These totals are incomplete: {', and '.join(gaps)}.")
    return " ".join(sentences)


def tables(totals: dict[str, Any]) -> dict[str, list[list[str]]]:
    """Return the tables that are not empty, by their titles. Each begins with its headings."""
    found = {
        "Totals": [_TOTALS.split(), *map(_total_cells, totals["rows"])],
        "Open watches": [_WATCHES.split(), *map(_watch_cells, totals["watches"])],
    }
    return {title: rows for title, rows in found.items() if len(rows) > 1}


def _total_cells(row: dict[str, Any]) -> list[str]:
    times = (duration(s * 1e9) if s else "-" for s in (row["seconds"], row["p99_seconds"]))
    return [
        f"{row['calls']:,}", f"{row['errors']:,}", human_bytes(row["bytes"]), *times, row["client"],
        _distinct(row["connections"]), row["method"], _distinct(row["distinct_keys"]), row["keys"],
    ]  # fmt: skip


def _distinct(number: int) -> str:
    return f"{number:,}+" if number >= MAX_DISTINCT else f"{number:,}" if number else "-"


def _watch_cells(row: dict[str, Any]) -> list[str]:
    counts = (f"{row[name]:,}" for name in ("watches", "streams", "behind"))
    return [*counts, human_bytes(row["sent_bytes"]), row["client"], row["keys"]]
