"""Draws files of objects that use YAML's many spellings."""

from random import Random

SCALARS = (
    "",
    "~",
    "null",
    "yes",
    "on",
    "n",
    "'on'",
    '""',
    "0644",
    "0o644",
    "0x1F",
    "1_000",
    "1e3",
    "-.5",
    "1.0",
    "'5'",
    "!!str 123",
    "!!str",
    "!!int '7'",
    "!!float 1",
    "!!binary aGk=",
    "2024-01-01",
    "http://a/b#c",
    "a b",
    "é😀",
    "'it''s'",
    r'"\t\N\x7f \U0001F600\L"',
    "-x",
    "[]",
    "{}",
    "{a: }",
    "{a, b: 1}",
    "[a: 1]",
    "'<<'",
    "' '",
)
WORDS = ("a", "longer-word", '"quoted"', "{x:", "1}", "é", "#", "-", "  ", "\\", "\t.")


class Drawing:
    def __init__(self, seed, scalars):
        self._random, self._scalars = Random(seed), scalars
        self._anchors, self._mappings = [], []

    def value(self, indent, depth):
        """Return what follows a colon or a dash, with its line break."""
        random, deeper = self._random, f"{indent}  "
        kind = random.choice(["scalar"] * 4 + ["block", "lines", "alias"] + ["map", "list"] * depth)
        if kind == "alias" and self._anchors:
            return f" *{random.choice(self._anchors)}\n"
        anchor = f"a{len(self._anchors)}x{depth}" if random.random() < 0.3 else ""
        if kind == "block":
            header = random.choice("|>") + random.choice(["", "-", "+"])
            text = f" {header}\n{deeper}first\n" + self._lines(deeper, WORDS)
        elif kind == "lines":
            quote = random.choice(["", "'", '"'])
            text = f" {quote}first\n{self._lines(deeper, WORDS[:2])}{deeper}last{quote}\n"
        elif kind == "map":
            text = "\n" + self._pairs(deeper, depth - 1)
            self._mappings += [anchor] * bool(anchor)
        elif kind == "list":
            text = "\n" + "".join(f"{deeper}-{self.value(deeper, depth - 1)}" for _ in range(2))
        else:
            text = f" {random.choice(self._scalars)}{random.choice(['', ' # why'])}\n"
        self._anchors += [anchor] * bool(anchor)
        return f" &{anchor}{text}" if anchor else text

    def _lines(self, indent, words):
        lengths = self._random.choices([0, 1, 5, 40], k=3)
        lines = (" ".join(self._random.choices(words, k=length)) for length in lengths)
        return "".join(f"{indent}{self._random.choice(['', '  '])}{line}\n" for line in lines)

    def _pairs(self, indent, depth):
        merges = self._mappings and self._random.random() < 0.3
        text = f"{indent}<<: *{self._random.choice(self._mappings)}\n" if merges else ""
        keys = self._random.sample(["k", "'on'", "a b", '"1"', "uid", "é"], 3)
        return text + "".join(f"{indent}{key}:{self.value(indent, depth)}" for key in keys)

    def object(self, name, indent):
        exported = self._random.choice(["", ", uid: u", ", resourceVersion: '7'"])
        lines = ["apiVersion: a.test/v1", "kind: Thing", f"metadata: {{name: {name}{exported}}}"]
        head = "".join(f"{indent}{line}\n" for line in [*lines, "spec:"])
        return head + self._pairs(f"{indent}  ", 2)


def draw_file(seed, scalars=SCALARS):
    """Return an object, a List of two whose second may have aliases of the first, and an object."""
    listed = Drawing(f"{seed} list", scalars)
    items = "".join(f"-\n{listed.object(f'{name}{seed}', '  ')}" for name in "bc")
    first, last = (Drawing(f"{seed} {name}", scalars).object(f"{name}{seed}", "") for name in "ad")
    return f"{first}---\napiVersion: v1\nkind: List\nitems:\n{items}--- # last\n{last}"
