"""The type of a flag that names the directory for a store's data."""

from argparse import ArgumentTypeError
from pathlib import Path


def data_directory(text: str) -> Path:
    """Refuse the blank that a shell leaves for an unset variable: the data would go elsewhere."""
    if not text.strip():
        raise ArgumentTypeError("it is empty: name a directory, or leave the flag out")
    return Path(text)
