#!/bin/bash
# Docker without Swarm: the time of `docker run --rm` of busybox's `true`, $N times in each network.
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"
need dockerd "$DOCKER_CLI" curl busybox ip pgrep

image_tar "$PEERS_TMP/image.tar"
net_make d 1
dockerd_start n1 peer-d1 || exit 1
dk n1 import "$PEERS_TMP/image.tar" busybox:1 > /dev/null || exit 1
# The daemon becomes idle.
sleep 5

for network in bridge none host; do
    # The first run warms up.
    dk n1 run --rm --network $network busybox:1 /bin/true || exit 1
    for _ in $(seq "${N:-20}"); do
        start=$EPOCHREALTIME
        dk n1 run --rm --network $network busybox:1 /bin/true && ms_since "$start"
    done | summarize "docker run --rm --network $network busybox /bin/true"
done
