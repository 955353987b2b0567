#!/bin/bash
# dockerd's BuildKit: the time of `docker build` of the directory $CONTEXT without a cache, unchanged, and after a
# change of one line, $N times each.
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"
need dockerd "$DOCKER_CLI" curl busybox ip pgrep

image_tar "$PEERS_TMP/image.tar"
net_make d 1
dockerd_start n1 peer-d1 || exit 1
dk n1 import "$PEERS_TMP/image.tar" "${BASE:?}" > /dev/null || exit 1
# The daemon becomes idle.
sleep 5

export DOCKER_BUILDKIT=1
for kind in first unchanged changed; do
    for _ in $(seq "${N:-10}"); do
        [ $kind != first ] || dk n1 builder prune --all --force > /dev/null
        [ $kind != changed ] || echo "$EPOCHREALTIME" > "${CONTEXT:?}/page"
        start=$EPOCHREALTIME
        dk n1 build --quiet --tag site:1 "$CONTEXT" > /dev/null && ms_since "$start"
    done | summarize "$kind build"
done
