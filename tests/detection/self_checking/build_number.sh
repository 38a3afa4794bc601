#!/bin/sh
# A release job takes the next build number, and records its stages. Numbers must have no gaps.
set -eu
. "$(dirname "$0")/common.sh"

advance() {
    txn "value(\"BUILD_NUMBER\") = \"$1\"" "put BUILD_NUMBER $(($1 + 1))" >/dev/null &&
        echo $(($1 + 1))
}

read_and_advance() {
    current=$(etcdctl get BUILD_NUMBER --print-value-only) && advance "$current"
}

patiently txn 'version("BUILD_NUMBER") = "0"' 'put BUILD_NUMBER 100' >/dev/null
for expected in 101 102; do
    if [ "$variant" = bug ]; then
        build=$(patiently read_and_advance)
    else
        last=$(value BUILD_NUMBER)
        build=$(patiently advance "$last")
    fi
    for stage in fetch compile test package sign upload; do
        sleep 0.5
        patiently etcdctl put "build-$build-$stage" passed >/dev/null
    done
    status=$(value "build-$expected-upload")
    [ "$status" = passed ] || die "gap in the build numbers: no build $expected"
done
