"""Fixtures for tests that call `simulate`. A folder's conftest imports them."""

import sys
import tempfile

import pytest


@pytest.fixture(autouse=True)
def reports_stay_in_the_tests_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(sys, "argv", sys.argv)
