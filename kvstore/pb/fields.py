"""Field properties whose API differs between the supported versions of protobuf."""

from typing import Any


def is_repeated(field: Any) -> bool:
    """Return whether a ``FieldDescriptor`` describes a repeated field."""
    try:
        return bool(field.is_repeated)
    except AttributeError:  # added during protobuf 6, to replace `label`
        return bool(field.label == field.LABEL_REPEATED)
