#!/usr/bin/env bash
# Deposits 1 a hundred times, and checks nothing.

command -v etcdctl >/dev/null || etcdctl() { kvstore "$@"; }

deposit() {
	old=$(etcdctl get balance --print-value-only) && etcdctl put balance $((old + 1)) >/dev/null
}

# Bug: an error does not mean that nothing was written, so the retry may deposit twice.
for _ in {1..100}; do
	until deposit; do sleep 0.1; done
done
