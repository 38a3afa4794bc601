"""Renders the generated part of docs/reference/commands.md from the commands' parsers."""

import argparse

from jepsen.cli import arguments as chaos
from kvstore.cli.commands import GROUPS
from kvstore.cli.completion import parser_of
from kvstore.cli.global_flags import FLAGS

HEAD = """\
## Connection flags

Commands that connect to a cluster take these flags, before or after the command's name.
Each flag has an environment variable, such as `ETCDCTL_DIAL_TIMEOUT`. Most commands also take
`--hex` and `-w simple|json|table|fields`. The commands `status` and `ui` do not take
`--keepalive-*` or `--max-*`.
"""
ELSEWHERE = {
    "server": "[Server flags](flags.md) lists them all.",
    "fault": "[Faults](faults.md) lists the faults and their options.",
    "chaos": "[The chaos reference](chaos.md#usage) lists this command's flags.",
}
SHARED = {"-h", "--hex", "-w", "-d", *(f"--{name}" for name in FLAGS)}


def cell(text):
    return text.replace("|", "\\|").replace("<", "&lt;")


def flags_of(actions, shared=SHARED):
    rows = []
    for action in actions:
        names = action.option_strings
        if names and names[0] not in shared and action.help != argparse.SUPPRESS:
            choices = ",".join(filter(None, action.choices or ()))
            value = f"{{{choices}}}" if choices else action.metavar or action.dest.upper()
            value = f"[{value}]" if action.nargs == "?" else value.replace("|", ",")
            written = ", ".join(names) + ("" if action.nargs == 0 else f" {value}")
            rows.append(f"| `{cell(written)}` | {cell((action.help or '') % vars(action))} |")
    return ["| Flag | Meaning |\n|:--|:--|\n" + "\n".join(rows)] if rows else []


def section(parser, summary):
    if commands := parser.commands():
        return [part for each in commands.values() for part in section(each, summary)]
    operands = [a.metavar or a.dest.upper() for a in parser._actions if not a.option_strings]
    usage = (parser.usage or " ".join([parser.prog, *operands])) % {"prog": parser.prog}
    text = parser.description or f"{summary.capitalize()}."
    has_own_login = parser.prog in ("kvstore local", "kvstore fault repair")
    flags = flags_of(parser._actions, {"-h"} if has_own_login else SHARED)
    heading = usage.replace(" [options]", "").removesuffix(" [-- COMMAND ...]")
    return [f"### `{heading}`", cell(text), *flags]


def render_chaos():
    """Return the generated part of docs/reference/chaos.md."""
    parser = chaos.parser()
    usage = parser.usage % {"prog": parser.prog}
    parts = ["## Usage", f"```text\n{usage}\n\n{parser.description}\n```"]
    for group in parser._action_groups:
        if table := flags_of(group._group_actions, shared={"-h"}):
            parts += [f"## {group.title[0].upper()}{group.title[1:]}", *table]
    return "\n\n".join(parts) + "\n"


def render():
    rows = (f"| `--{name}` | {default} | {text} |" for name, (default, text, _) in FLAGS.items())
    parts = [HEAD + "\n| Flag | Default | Meaning |\n|:--|:--|:--|\n" + "\n".join(rows)]
    for heading, group in GROUPS.items():
        parts.append(f"## {heading}")
        for name, command in group.items():
            if name in ELSEWHERE:
                parts += [
                    f"### `kvstore {name}`",
                    f"{command.summary.capitalize()}. {ELSEWHERE[name]}",
                ]
                if name == "fault":
                    parts += section(parser_of(name).commands()["repair"], "")
            else:
                parts += section(parser_of(name), command.summary)
    return "\n\n".join(parts) + "\n"
