#!/bin/sh
# A registry takes pushes, and then deletes the blobs that no tag refers to.
set -eu
. "$(dirname "$0")/common.sh"

images="api web worker cron proxy"

digest() {
    echo "sha256:$(echo "$1" | sha256sum | cut -c1-12)"
}

for image in $images; do
    patiently etcdctl put "registry/blobs/$(digest "$image-draft")" layer >/dev/null
    sleep 0.5
    patiently etcdctl put "registry/blobs/$(digest "$image")" layer >/dev/null
    patiently etcdctl put "registry/tags/$image:latest" "$(digest "$image")" >/dev/null
    sleep 0.6
done

if [ "$variant" = bug ]; then
    tagged=$(etcdctl get --prefix registry/tags/ --print-value-only | sort -u)
else
    tagged=$(patiently etcdctl get --prefix registry/tags/ --print-value-only)
fi
blobs=$(patiently etcdctl get --prefix registry/blobs/ --keys-only)
for blob in $blobs; do
    echo "$tagged" | grep -qxF "${blob##*/}" || patiently etcdctl del "$blob" >/dev/null
done

for image in $images; do
    layer=$(value "registry/blobs/$(digest "$image")")
    [ -n "$layer" ] || die "a tagged blob was collected: $image"
done
