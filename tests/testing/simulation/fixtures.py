"""What the conftest of a folder imports if its tests call `simulate`."""

import sys
import tempfile

import pytest


@pytest.fixture(autouse=True)
def reports_stay_in_the_tests_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(sys, "argv", sys.argv)
