"""Draws requests from the protobuf descriptors, and encodes them for gRPC and as JSON.

A round has one request for each `Target`: a field of an RPC that is absent, ordinary or wrong.
The other fields are drawn freely. The encoders are ours, because protobuf's refuse wrong values.
"""

import base64
import json
from collections import defaultdict
from enum import Enum
from typing import NamedTuple

from kvstore.api.rpcs import Rpc, rpcs_of
from kvstore.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2
from kvstore.pb.fields import is_repeated
from kvstore.server.mvcc.keyvalue import varint
from tests.differential.access.fields import EXCLUDED, USUALLY_PRESENT, Symbol, name_of, values_of

RPCS = {
    ("Health" if file is health_pb2 else "") + rpc.name: rpc
    for file in (rpc_pb2, lock_pb2, election_pb2, health_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for rpc in rpcs_of(service.full_name)
}
FREE_DRAWS = 4
"""Requests without a target for each RPC in a round."""
MAX_DEPTH = 4
"""Lists of messages end at this depth, which allows a transaction inside a transaction."""

Form = Enum("Form", "ABSENT ORDINARY WRONG")


class Target(NamedTuple):
    rpc: str
    path: tuple = ()
    """The fields from the request down to the target."""
    form: Form | None = None


class Request:
    """An RPC's name and its fields. A nested message is a dict."""

    def __init__(self, name, /, **fields):
        self.name, self.fields = name, fields

    @property
    def rpc(self) -> Rpc:
        return RPCS[self.name]

    def encoded(self, symbols):
        return _encode(self.rpc.request.DESCRIPTOR, self.fields, symbols)

    def as_json(self, symbols):
        def convert(value):
            return symbols[value] if isinstance(value, Symbol) else base64.b64encode(value).decode()

        return json.dumps(self.fields, default=convert).encode()

    def parsed(self, symbols=None):
        return self.rpc.request.FromString(self.encoded(symbols or defaultdict(int)))

    def __repr__(self):
        return f"{self.name} {self.fields}".replace("a" * 600, "a…")


def _encode(descriptor, fields, symbols):
    data = b""
    for name, values in fields.items():
        field = descriptor.fields_by_name[name]
        for value in values if is_repeated(field) else [values]:
            if isinstance(value, int | Symbol):
                number = symbols[value] if isinstance(value, Symbol) else value
                data += varint(field.number << 3) + varint(number % 2**64)
                continue
            content = value.encode() if isinstance(value, str) else value
            if field.message_type:
                content = _encode(field.message_type, value, symbols)
            data += varint(field.number << 3 | 2) + varint(len(content)) + content
    return data


def _paths(descriptor, seen):
    """Yield one path to each field that a message can contain."""
    seen.add(descriptor)
    for field in _fields(descriptor):
        yield (field,)
        if field.message_type and field.message_type not in seen:
            yield from ((field, *rest) for rest in _paths(field.message_type, seen))


def _fields(descriptor):
    return [field for field in descriptor.fields if name_of(field) not in EXCLUDED]


def draw_round(random):
    """Return the requests of a round, in random order."""
    targets = [Target(name) for name in RPCS] * FREE_DRAWS
    for name, rpc in RPCS.items():
        paths = _paths(rpc.request.DESCRIPTOR, set())
        targets += [Target(name, path, form) for path in paths for form in Form]
    random.shuffle(targets)
    return [draw(random, *target) for target in targets]


def draw(random, name, path=(), form=None):
    return Request(name, **_draw_message(random, RPCS[name].request.DESCRIPTOR, path, form, 0))


def _draw_message(random, descriptor, path, target_form, depth):
    target = path[0] if path else None
    chosen = [
        target if target and target.containing_oneof == oneof else random.choice(oneof.fields)
        for oneof in descriptor.oneofs
    ]
    fields = {}
    for field in _fields(descriptor):
        is_too_deep = field.message_type and is_repeated(field) and depth >= MAX_DEPTH
        if is_too_deep or (field.containing_oneof and field not in chosen):
            continue
        if field == target:
            form, rest = (Form.ORDINARY if path[1:] else target_form), path[1:]
        else:
            is_usual = field.name in USUALLY_PRESENT or field.containing_oneof
            [form], rest = random.choices(list(Form), (3, 95, 2) if is_usual else (79, 20, 1)), ()
        if form is Form.ABSENT:
            continue
        values = [
            _draw_value(random, field, form, rest, target_form, depth)
            for _ in range(random.choice((1, 1, 2)) if is_repeated(field) else 1)
        ]
        fields[field.name] = values if is_repeated(field) else values[0]
    return fields


def _draw_value(random, field, form, path, target_form, depth):
    if not field.message_type:
        values = values_of(field)
        value = random.choice(values.wrong if form is Form.WRONG else values.ordinary)
        return value(random) if callable(value) else value
    if form is Form.WRONG:
        return {}
    return _draw_message(random, field.message_type, path, target_form, depth + 1)
