"""Removes from etcdctl's output what differs between two clusters with the same history."""

import json
import re

VARYING = {
    r" *\b[0-9a-f]{12,20}\b": " ID",
    r"127\.0\.0\.1:\d+": "ENDPOINT",
    r"(took =|Took\" :) \S+": "took",
    r'("TTL" : )5\d\d': r"\g<1>600",
    r"remaining\(\d+s\)": "remaining",
    r"\d+ [kM]B": "SIZE",
    r"(new=[^,]+),(m0=[^,\"]+)": r"\2,\1",  # members are listed by their ids
}
VARYING_FIELDS = {"cluster_id", "member_id", "ID", "id", "memberID", "took", "ttl"}
NEWER_FIELDS = {"storageVersion", "dbSizeQuota", "downgradeInfo", "hash_revision"}
"""etcdctl 3.5 drops them."""
ASCII_FRAMES = str.maketrans("─│┌┬┐├┼┤└┴┘", "-|+++++++++")
"""Debian builds etcdctl with a newer library for tables than etcd's releases have."""


def plain(value):
    if isinstance(value, dict):
        return {
            name: type(each) if name in VARYING_FIELDS else plain(each)
            for name, each in value.items()
            if name not in NEWER_FIELDS
        }
    if isinstance(value, list):
        return [plain(each) for each in value]
    for pattern, replacement in VARYING.items() if isinstance(value, str) else ():
        value = re.sub(pattern, replacement, value)
    return value


def comparable(done):
    lines = done.stdout.splitlines(keepends=True)
    return done.returncode, [plain(_parsed(line)) for line in lines]


def _parsed(line):
    try:
        return json.loads(line) if line[:1] in "[{" else line
    except ValueError:
        return line
