"""The table of all targets. To add one, put it into the module of its kind."""

from typing import Final

from tests.fuzz import disk, http2, peers, requests, settings
from tests.fuzz.attempt import Target

_MODULES: Final = (http2, requests, peers, disk, settings)
TARGETS: Final[dict[str, Target]] = {
    target.name: target for module in _MODULES for target in module.TARGETS
}
MODULE_OF: Final = {
    target.name: module.__name__ for module in _MODULES for target in module.TARGETS
}
"""The module of each target. Fuzzing imports only that one, which saves seconds."""
