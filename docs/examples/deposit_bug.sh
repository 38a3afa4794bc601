#!/usr/bin/env bash
# Deposits 1 again and again, and audits the balance. Argument: seconds to run.

command -v etcdctl >/dev/null || etcdctl() { kvstore "$@"; }

balance() {
	until etcdctl get balance --print-value-only; do sleep 0.1; done
}

# Bug: an error does not mean that nothing was written, so the retry may deposit twice.
deposit() {
	local old
	old=$(balance)
	etcdctl txn <<-END | grep -q SUCCESS
		value("balance") = "$old"

		put balance $((old + 1))


	END
}

until printf 'create("balance") = "0"\n\nput balance 0\n\n\n' | etcdctl txn >/dev/null; do
	sleep 0.1
done
for ((paid = 1; SECONDS < ${1:-60}; paid++)); do
	until deposit "$paid"; do sleep 0.1; done
	found=$(balance)
	if [ "$found" != "$paid" ]; then
		echo "paid in $paid, but the balance is $found"
		exit 1
	fi
done
