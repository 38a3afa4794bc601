"""Draws the command lines of a script that was written for etcdctl 3.5.

In a template, ``<name>`` stands for one of `WORDS`, and ``[a|b]`` for a, b or nothing. Every line
ends by itself on a cluster that serves. The flags are those that etcdctl 3.5.1 already has.
"""

import random
import re
import shlex
from typing import NamedTuple

KEYS = ("a", "a/1", "a/2", "b", "b c")
LEASES = (0x10, 0x20, 0x30)
"""The keys and leases that a cluster must have at first, besides the key "watched"."""

WORDS = {
    "key": (*map(shlex.quote, KEYS), "a/", "missing", "é", "''"),
    "value": ("1", "'two words'", "''", """'{"a": "<b>"}'""", "'line\nbreak'"),
    "lease": ("10", "20", "30", "99", "xyz"),
    "number": ("0", "1", "2", "5", "9999", "x"),
    "name": ("app", "app", "other", "nobody"),
    "range": ("<key>", "<key> --prefix", "<key> --from-key", "<key> <key>"),
    "permitted": ("<key>", "<key> --prefix", "<key> --from-key", "a <key>"),
    "access": ("read", "write", "readwrite", "all"),
    "target": ("new.db", "new.db", "new.db", "no/folder.db", ""),
    "source": ("../old.db", "../old.db", "../old.db", "missing.db", ""),
    "input": ("", "from stdin\n"),
    "password": ("changed\n", "without-a-line-end"),
    "txn": (
        'value("a") = "1"\n\nput a 2\n\nget a\n\n',
        'ver("b") > "0"\n\nget a --prefix\ndel b --prev-kv\n\nput b 1\n\n',
        "\nput a 1\nput a 2\n\n\n",
        "\nput a cut-short\n",
    ),
}
FORMATS = {
    "": 12,
    "-w json": 4,
    "--write-out=json": 2,
    "-w fields": 3,
    "-w table": 2,
    "--hex": 2,
    "-w yaml": 1,
}
"""Each with its weight."""
MISTAKES = ("surplus", "surplus", "--nope")
MISTAKE_SHARE = 0.12


class Template(NamedTuple):
    text: str
    weight: int = 1
    stdin: str = ""
    is_patient: bool = False
    """Whether etcdctl waits for a member without a limit, unless it has to log in."""


def _patient(text, weight=1, stdin=""):
    return Template(text, weight, stdin, is_patient=True)


TEMPLATES = (
    Template("put <key> <value> [--prev-kv] [--lease=<lease>|--ignore-lease]", 5),
    Template("put <key> [--ignore-value]", stdin="input"),
    Template("get <range> [--keys-only|--print-value-only|--count-only] [--rev <number>]", 4),
    Template("get <range> [--limit=<number>] [--sort-by=MODIFY|--order=descend|--order=up]", 2),
    Template("get <range> --consistency=s"),
    Template("del <range> [--prev-kv]", 2),
    Template("compaction <number> [--physical]"),
    Template("defrag [--cluster]", 2),
    Template("endpoint health [--cluster]", 4),
    Template("endpoint status [--cluster]", 2),
    Template("endpoint hashkv [--cluster]"),
    Template("member list", 2),
    Template("member add new [--peer-urls=nonsense] [--learner]"),
    Template("member remove <number>"),
    Template("member promote <number>"),
    Template("member update <number> [--peer-urls=http://127.0.0.1:1]"),
    Template("move-leader <number>"),
    Template("alarm list"),
    Template("alarm disarm"),
    Template("auth status"),
    Template("lease grant [600|600|600|0x10]"),
    Template("lease revoke <lease>"),
    Template("snapshot save <target>", 3),
    Template("snapshot status <source>", 2),
    Template("snapshot restore <source> [--data-dir=restored]"),
    Template("[member|lease|cluster-health|member nonsense]"),
    _patient("txn", 2, "txn"),
    _patient("watch watched --rev=2 [--prefix] [--prev-kv] -- false", 2),
    _patient("lock <name> --ttl=300 -- sh -c 'echo locked; exit <number>'", 2),
    _patient("lease list"),
    _patient("lease timetolive <lease> [--keys]"),
    _patient("lease keep-alive --once <lease>"),
    _patient("user add <name>:secret"),
    _patient("user passwd <name> --interactive=false", stdin="password"),
    _patient("user get <name> [--detail]"),
    _patient("user list"),
    _patient("user grant-role <name> <name>"),
    _patient("user revoke-role <name> <name>"),
    _patient("user delete <name>"),
    _patient("role add <name>"),
    _patient("role get <name>"),
    _patient("role list"),
    _patient("role grant-permission <name> <access> <permitted>"),
    _patient("role revoke-permission <name> <permitted>"),
    _patient("role delete <name>"),
)


class Line(NamedTuple):
    text: str
    stdin: str = ""
    is_patient: bool = False

    @property
    def words(self):
        return shlex.split(self.text)


def drawn_lines(seed):
    """Yield lines without end."""
    draw = random.Random(seed)
    weights = [template.weight for template in TEMPLATES]
    while True:
        [template] = draw.choices(TEMPLATES, weights)
        own, separator, command = _filled(template.text, draw).partition(" -- ")
        if draw.random() < MISTAKE_SHARE:
            own += f" {draw.choice(MISTAKES)}"
        parts = [own, *draw.choices(list(FORMATS), FORMATS.values())]
        draw.shuffle(parts)
        stdin = draw.choice(WORDS[template.stdin]) if template.stdin else ""
        yield Line(" ".join(parts).strip() + separator + command, stdin, template.is_patient)


def _filled(text, draw):
    text = re.sub(r"\[(.*?)\]", lambda found: draw.choice(["", *found[1].split("|")]), text)
    placeholder = re.compile(f"<({'|'.join(WORDS)})>")
    while placeholder.search(text):
        text = placeholder.sub(lambda found: draw.choice(WORDS[found[1]]), text)
    return text
