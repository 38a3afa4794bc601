# Replaces the data of one stopped member by the snapshot on standard input; see machines.md.
# Run it as the member's user, with its ETCD_* variables. The present data stays beside the new.
# To undo a restore, stop all members and move each directory *.before-DATE back.
set -eu
fail() { echo "$1" >&2; exit 1; }
[ -z "${ETCD_WAL_DIR:-}" ] || fail "With ETCD_WAL_DIR, follow backup.md instead."
data=${ETCD_DATA_DIR%/}
if [ -d "$data/member/wal" ]; then  # take the lock that a running member holds
    exec 9<"$data/member/wal"
    flock -n 9 || fail "$ETCD_NAME is running. Stop all members first."
fi
work=$(mktemp -d "$data.restoring.XXXXXX")
trap 'rm -rf "$work"' EXIT
kvstore snapshot restore - --data-dir="$work/data" --name="$ETCD_NAME" \
    --initial-cluster="$ETCD_INITIAL_CLUSTER" \
    --initial-advertise-peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS"
trap '' HUP INT PIPE TERM  # between the two renames, the member would start empty
before=$data.before-$(date +%Y%m%d-%H%M%S)
[ ! -e "$data" ] || mv -T "$data" "$before"
mv -T "$work/data" "$data"
sync "$(dirname "$data")"
echo "$ETCD_NAME is ready to start. Any previous data is in $before."
