"""A proxy between clients and members that understands etcd's calls, and can break them.

    proxy -> http1 | http2 -> call -> rules, watches

`proxy` accepts connections, and the two relays turn them into `streams`. `call` forwards one call,
reads it with `codecs`, and applies the faults that select it.
"""
