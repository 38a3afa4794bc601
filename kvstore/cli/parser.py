"""An argument parser whose errors suggest the flag, subcommand or choice that was meant.

It refuses abbreviated flags, because a new flag could make them ambiguous. The suggestions come
from the arguments, not from argparse's messages, which differ between Python versions.
"""

import argparse
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from itertools import takewhile
from types import MappingProxyType
from typing import Any, NoReturn

from kvstore.cli.terminal import unguarded
from kvstore.system.console import print_text
from kvstore.text.spelling import did_you_mean, meant


class Parser(argparse.ArgumentParser):
    """`argparse.ArgumentParser` with "did you mean". Its subparsers are of this class, too."""

    synonyms: Mapping[str, str] = MappingProxyType({})
    """Flags that users guess -> the flag that they mean, where another one is spelt more alike."""
    _words: Sequence[str] = ()

    def __init__(self, **keywords: Any) -> None:
        super().__init__(allow_abbrev=False, **keywords)

    def parse_known_args(self, args: Iterable[str] | None = None, namespace: Any = None) -> Any:
        return super().parse_known_args(self._remember(args), namespace)

    def print_help(self, file: Any = None) -> None:
        if file is None:
            with redirect_stdout(unguarded(sys.stdout)):  # help has colours
                print_text(self.format_help())
        else:
            super().print_help(file)

    def error(self, message: str) -> NoReturn:
        """Print the usage and ``message``, suggest a flag for each unknown one, and exit with 2.

        Any error may have a misspelt flag as its cause: a required flag seems to be missing, or
        the flag's value is taken for a subcommand.
        """
        with redirect_stderr(unguarded(sys.stderr)):
            super().error(message + did_you_mean(*self._suggested_flags(self._words)))

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        try:
            super()._check_value(action, value)
        except argparse.ArgumentError:
            similar = meant(str(value), map(str, action.choices or ()))
            if not similar:
                raise
            problem = f"invalid choice: {value!r}{did_you_mean(similar)}"
            raise argparse.ArgumentError(action, problem) from None

    def _remember(self, args: Iterable[str] | None) -> list[str]:
        self._words = words = list(sys.argv[1:] if args is None else args)
        return words

    def _suggested_flags(self, words: Sequence[str]) -> Iterator[str]:
        commands = self.commands()
        own_words = list(takewhile(lambda word: word != "--" and word not in commands, words))
        command, *rest = words[len(own_words) :] or [""]
        subparser = commands.get(command)
        for flag in filter(self._is_unknown_flag, (word.partition("=")[0] for word in own_words)):
            if similar := self.synonyms.get(flag) or meant(flag, self._documented_flags()):
                yield similar
            elif subparser and (similar := meant(flag, subparser._documented_flags())):
                yield f"{similar} after {command}"
        if subparser:
            yield from subparser._suggested_flags(rest)

    def commands(self) -> dict[str, Parser]:
        return {
            name: parser
            for action in self._actions
            if isinstance(action.choices, dict)
            for name, parser in action.choices.items()
            if isinstance(parser, Parser)
        }

    def _documented_flags(self) -> list[str]:
        shown = (action for action in self._actions if action.help != argparse.SUPPRESS)
        return [flag for action in shown for flag in action.option_strings]

    def _is_unknown_flag(self, word: str) -> bool:
        flags = [flag for action in self._actions for flag in action.option_strings]
        return word.startswith("-") and " " not in word and word not in flags
