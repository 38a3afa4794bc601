# The choice of variant and the retry loop that the shell programs share.

case "${1-}" in
bug | fixed) variant=$1 ;;
*) echo "usage: $0 bug|fixed" >&2 && exit 1 ;;
esac

die() {
    echo "$*" >&2
    exit 1
}

# Repeats a command for up to five minutes, and prints only the output of its successful run.
patiently() {
    deadline=$(($(date +%s) + 300))
    until output=$("$@"); do
        [ "$(date +%s)" -lt "$deadline" ] || die "no success within 300 s: $*"
        sleep 0.25
    done
    printf '%s\n' "$output"
}

value() {
    patiently etcdctl get "$1" --print-value-only
}

# Runs the operation $2 if the condition $1 holds.
txn() {
    printf '%s\n\n%s\n\n\n' "$1" "$2" | etcdctl txn
}
