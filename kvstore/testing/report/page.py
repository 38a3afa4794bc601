"""The parts that both kinds of report share: the document, sections, tables and escaping.

A report contains its styles and drawings, has no script and loads nothing, so it can be passed on
and still opens years later. Arguments named `markup` are HTML; all others are text.
"""

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from importlib.resources import files
from typing import Final

from kvstore.cluster.recording.records import Explain, Fault, Validity, aim
from kvstore.text.words import duration, printable

MAX_TEXT: Final = 2000
"""The length at which text is truncated. Shell commands are always shown in full."""
_POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'"


def text(value: str | bytes, limit: int | None = MAX_TEXT) -> str:
    """Escape text for use in an HTML element or a quoted attribute."""
    return escape(printable(value, limit))


def document(
    title: str, validity: Validity, sentence: str, markup: Iterable[str], *, caveat: str = ""
) -> str:
    """Return an HTML page headed by its verdict. A caveat gives the verdict a warning colour."""
    verdict = validity.capitalize()
    if caveat:
        verdict += ", with findings"
    colour, below = ("caveat", f"\n{text(caveat)}") if caveat else (validity, "")
    style = files("kvstore.testing.report").joinpath("style.css").read_text(encoding="utf-8")
    head = [
        "<!doctype html><html lang=en><meta charset=utf-8>",
        '<meta name=viewport content="width=device-width, initial-scale=1">',
        f'<meta http-equiv=Content-Security-Policy content="{_POLICY}">',
        f"<title>{verdict}: {text(title, 200)}</title><style>{style}</style>",
        f"<h1>{text(title, 200)}</h1>",
        f'<p class="verdict {colour}">{text(sentence, None)}{below}</p>',
    ]
    return "\n".join([*head, *filter(None, markup), "</html>"])


def sections(markup: Mapping[str, str]) -> list[str]:
    """Return links to the sections that are not empty, then each of them under its heading."""
    anchors = {name: name.lower().replace(" ", "-") for name in markup if markup[name]}
    links = "".join(f'<a href="#{anchor}">{name}</a>' for name, anchor in anchors.items())
    parts = [f'<h2 id="{anchor}">{name}</h2>{markup[name]}' for name, anchor in anchors.items()]
    return [f"<nav>{links}</nav>", *parts]


def table(columns: Mapping[str, str], markup: Iterable[Sequence[str]]) -> str:
    """Return a table, or "" without rows.

    Args:
        columns: heading -> "n" for numbers, "prose" for sentences, or "".
    """

    def row(tag: str, cells: Iterable[str]) -> str:
        pairs = zip(columns.values(), cells, strict=True)
        return f"<tr>{''.join(f'<{tag} class={style!r}>{cell}</{tag}>' for style, cell in pairs)}"

    rows = "".join(row("td", cells) for cells in markup)
    return f"<table>{row('th', columns)}{rows}</table>" if rows else ""


def command(line: str) -> str:
    """Return HTML for a shell command, styled so that one click selects all of it."""
    return f'<pre class="command">{text(line, None)}</pre>'


def facts(values: Mapping[str, str]) -> str:
    """Return an HTML definition list, or "" if `values` is empty."""
    rows = "".join(f"<dt>{text(name)}</dt><dd>{text(value)}</dd>" for name, value in values.items())
    return f"<dl>{rows}</dl>" if rows else ""


def faults(injected: Sequence[Fault], left_out: Mapping[str, str], explain: Explain) -> str:
    """Return a table that explains each fault, and why others could not be injected."""
    rows = [
        (
            text(fault.name),
            f"{fault.start / 1e9:.1f} s",
            duration(max(0, fault.end - fault.start)),
            text(aim(fault)) + f"<small>{text(explain(fault.name))}</small>",
        )
        for fault in injected
    ]
    listed = table({"Fault": "", "Began": "n", "Lasted": "n", "Target": "prose"}, rows)
    items = "".join(f"<li>{text(name)}: {text(why)}" for name, why in left_out.items())
    return listed + (f"<p>Not possible in this run:</p><ul>{items}</ul>" if items else "")
