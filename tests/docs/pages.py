"""Reads the commands of a page, and compares the output that it shows with the real one.

In a ``console`` block, a line that begins with ``$ `` is a command, and the lines after it are its
output. There, ``…`` stands for omitted text, and lines may be wrapped.
"""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
DOCUMENTS = sorted(
    path
    for pattern in ("*.md", "docs/**/*.md", "jepsen/**/*.md", "raft/*.md", "tests/**/*.md")
    for path in ROOT.glob(pattern)
)
GENERATED_BELOW = "\n---\n\n`make docs` generates the rest of this page from the code.\n\n"
"""Divides a page into its written part and its generated part."""
OMITTED = "…"
VARYING = {
    r"/tmp/[\w-]+": r"\S.*?",  # a temporary folder may have a space
    r"(?<=ed in )[\d.]+s\b": r"[\d.]+s(?: \([\d:]+\))?",  # pytest adds (0:01:05) after a minute
    r"\b[\d.]+ ?(?:ms|s|B|kB|bytes)\b": r"[\d.]+ ?(?:ms|s|B|kB|bytes?)",
    r"\b[\d,]+ (?=calls|succeeded|failed;|reads/s|writes/s)": r"[\d,]+ ",
    r"(?<=[Rr]evision )\d+|(?<=term )\d+|(?<=version )\d+(?=\))": r"\d+",
    r"(?<=\.\d\d) \d+ \d+ \d+(?= \d+ )": r" \d+ \d+ \d+",  # a member's term and indexes
    r"(?<=\.0) (?=3\.6\.\d+ )": r"(?:\.dev0)? ",  # a member's release, before it is out
    r"(?<=token=)[\w-]+": r"[\w-]+",
    r"\b\d{4}-\d\d-\d\d\b": r"[\d-]+",
    r"\b(?:[0-9a-f]{8,}|\d{4,})\b": r"[0-9a-f]+",  # ids, hashes, ports and pids
    r"\binfra\d|\bm\d(?= leads| →)": r"\w+",  # the member that happens to lead or to be called
    r"\b(?:leader|follower)\b": r"(?:leader|follower)",
}
"""Maps each kind of text that varies between runs to the pattern for the real output."""
_VARYING = re.compile("|".join(f"({each})" for each in VARYING))
_FAILURE = re.compile(r"^(Error:|Invalid:|Unknown:|! |E  |flag )", re.MULTILINE)


class Block(NamedTuple):
    language: str
    text: str


class Command(NamedTuple):
    text: str
    shown: str

    @property
    def fails(self) -> bool:
        """Whether the page shows a failure, for which the exit code must not be 0."""
        return bool(_FAILURE.search(self.shown))

    def edited(self, old: str, new: str) -> Command:
        assert old in self.text
        return self._replace(text=self.text.replace(old, new))

    def omitting(self, pattern: str) -> Command:
        """Return the command without the part of its output that depends on drawn faults."""
        return self._replace(shown=re.sub(pattern, OMITTED, self.shown, flags=re.MULTILINE))


def blocks(page: str, heading: str = "") -> list[Block]:
    """Return the code blocks of a page, or those between one heading and the next."""
    found, current = [], ""
    pattern = r"^#+ (?P<heading>[^\n]*)|^```(?P<language>\w*)\n(?P<text>.*?)^```"
    for match in re.finditer(pattern, (ROOT / page).read_text(), re.DOTALL | re.MULTILINE):
        if match["heading"]:
            current = match["heading"]
        elif heading in ("", current):
            found.append(Block(match["language"], match["text"]))
    assert found, f"{page} has no block under {heading!r}"
    return found


def commands(*found: Block) -> list[Command]:
    """Return the commands of the ``console`` blocks among these."""
    text = "".join(block.text for block in found if block.language == "console")
    pairs = re.findall(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", text, re.MULTILINE)
    return [Command(command.strip(), shown) for command, shown in pairs]


def command(page: str, words: str) -> Command:
    """Return the page's one command that has these words."""
    [found] = [each for each in commands(*blocks(page)) if words in each.text]
    return found


def shows(shown: str, printed: str) -> bool:
    """Say whether `shown` is a true excerpt of `printed`."""
    printed = " ".join(printed.split())
    parts = [_pattern(" ".join(part.split())) for part in shown.split(OMITTED)]
    parts[0], position = rf"\A{parts[0]}", 0
    parts[-1] += r"\Z"
    for part in parts:
        if not (match := re.compile(part).search(printed, position)):
            return False
        position = match.end()
    return True


def _pattern(text: str) -> str:
    pattern, position = "", 0
    for match in _VARYING.finditer(text):
        real = list(VARYING.values())[match.lastindex - 1]
        pattern += re.escape(text[position : match.start()]) + real
        position = match.end()
    return pattern + re.escape(text[position:])
