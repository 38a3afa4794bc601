"""Finds the members that a command with ``--cluster`` has not reached through their URLs."""

from collections.abc import Iterator, Mapping

from kvstore.cli.actions import Invocation
from kvstore.client import parse_endpoints
from kvstore.client.channels import uses_tls


class Withheld(str):
    """The reason why a member was not sent the login. It says nothing of the member's health."""

    __slots__ = ()


def not_asked(call: Invocation, responders: Mapping[str, int | None]) -> Iterator[tuple[str, str]]:
    """Yield the name and the reason of each member that was missed without any error.

    One URL of a member suffices: its others may be plain, or belong to a load balancer.

    Args:
        responders: URL -> the id of the member that answered there, or None after an error.
    """
    for member in call.members if call.options.cluster else ():
        asked = [url for url in member.clientURLs if url in responders]
        if member.ID in responders.values() or any(responders[url] is None for url in asked):
            continue
        kind: type[str] = str
        if asked:
            why = f"another member answers at {asked[0]}: correct its --advertise-client-urls"
        elif member.clientURLs:
            kind = Withheld
            why = (
                f"the password would travel without TLS to {member.clientURLs[0]!r}:"
                f" {_advice(call)}"
            )
        else:
            why = "it has not started yet"
        yield f"member {member.ID:x}", kind(f"not asked, because {why}")


def _advice(call: Invocation) -> str:
    given = call.settings
    if any(uses_tls(each, given.tls) for each in parse_endpoints(given.endpoints)):
        return "let the member advertise an https URL"
    return "add that URL to --endpoints, or another that leads to the member"
