"""Running programs with packages that are installed outside the tests' environment."""

import os
import platform
import subprocess
from pathlib import Path

import pytest

from tests.clients.install import Missing, require

ROOT = Path(__file__).parents[2]


def python_path(folder):
    """Return a PYTHONPATH that finds this repository, and prefers the folder's packages.

    Installs them if necessary, and skips the test if that fails. None stands for no folder.
    """
    if folder is None:
        return str(ROOT)
    try:
        require(folder)
    except (Missing, subprocess.TimeoutExpired) as error:
        pytest.skip(f"cannot install {folder.name} on Python {platform.python_version()}: {error}")
    return f"{folder}{os.pathsep}{ROOT}"
