"""Re-exports `kvstore.text.go_syntax`, which the client needs too."""

from kvstore.text.go_syntax import (
    MAX_INT64,
    MAX_UINT32,
    MAX_UINT64,
    ValueSyntaxError,
    parse_bool,
    parse_duration_ns,
    parse_int,
    parse_uint,
)

__all__ = [
    "MAX_INT64",
    "MAX_UINT32",
    "MAX_UINT64",
    "ValueSyntaxError",
    "parse_bool",
    "parse_duration_ns",
    "parse_int",
    "parse_uint",
]
