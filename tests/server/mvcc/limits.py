"""Lowers the store's limits, so that a test reaches them with little data."""

from kvstore.server.mvcc import contents, counts, creation, fields, index, scan, steps, store
from kvstore.server.mvcc import hash as hashes
from kvstore.server.mvcc import range as ranges

SHORT_SLICE = 10
"""Keys in a slice, with the fixture `short_slices`."""

MODULES = (contents, counts, creation, fields, hashes, index, ranges, scan, steps, store)


def lower_limits(monkeypatch, **limits):
    """Set each constant in every module that has imported it, and where it is a default."""
    for name, value in limits.items():
        users = [module for module in MODULES if hasattr(module, name)]
        assert users, name
        for module in users:
            monkeypatch.setattr(module, name, value)
    if "SLICE_KEYS" in limits:
        for function in (scan.scan_slice, steps.Slice.__init__, steps.sorted_steps):
            monkeypatch.setattr(function, "__defaults__", (limits["SLICE_KEYS"],))
