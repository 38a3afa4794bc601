"""The rules for every message that advises an operator."""

import re

STEP = re.compile(r"\b([Cc]heck|[Ss]tart|[Ss]top|[Ff]ollow|restart|upgrade|move|run) ")
DESTROYS = re.compile(r"\b(empty|remove|delete|wipe) (its|the|this)\b")
JOINS = re.compile(r"this member with --join|kvstore member update")
REPLACES_PEER = "it with --join and --join-replace"


def check_remedy(text, *, others_serve, has_quorum=False):
    """Check that the text names a step, and none that fails or does harm in this state.

    Args:
        others_serve: whether the peers have a quorum without this member; None if that is unknown.
        has_quorum: whether this member has one without the peer.
    """
    assert STEP.search(text) and not DESTROYS.search(text) and "None" not in text, text
    is_conditional = others_serve is None and "and the other members serve" in text
    assert not JOINS.search(text) or others_serve or is_conditional, text
    assert REPLACES_PEER not in text or has_quorum, text
    assert "--force-new-cluster" not in text or not others_serve, text
