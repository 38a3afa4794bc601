#!/bin/sh
# A meter stores readings. At the end of the day, it archives their sum and deletes them.
set -eu
. "$(dirname "$0")/common.sh"

day=2026.03.14
for hour in 06 07 08 09 10 11 12 13 14 15 16 17; do
    patiently etcdctl put "meter.boiler.$day.$hour" 5 >/dev/null
    sleep 0.5
done

readings=$(patiently etcdctl get --prefix "meter.boiler.$day." --print-value-only)
sum=0
for reading in $readings; do
    sum=$((sum + reading))
done
if [ "$variant" = bug ]; then
    etcdctl put "daily.boiler.$day" "$sum" >/dev/null && echo "archived $day"
else
    patiently etcdctl put "daily.boiler.$day" "$sum" >/dev/null
    echo "archived $day"
fi
patiently etcdctl del --prefix "meter.boiler.$day." >/dev/null

archived=$(value "daily.boiler.$day")
[ "$archived" = 60 ] || die "the day's usage is lost: the archive has '$archived', not 60"
