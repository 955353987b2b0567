#!/bin/bash
# runc and crun: the time to create, run and remove a container of busybox's `true`, $RUNS times each.
[ -n "${HAS_OWN_MOUNTS-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount "$0" "$@"
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"
need runc crun hyperfine jq busybox

bundle=$PEERS_TMP/bundle
busybox_root "$bundle/rootfs"
runc spec --bundle "$bundle" || exit 1
config=$(jq --arg cgroup "/$CGROUP/container" \
    '.process.terminal = false | .process.args = ["/bin/true"] | .linux.cgroupsPath = $cgroup' "$bundle/config.json")
echo "$config" > "$bundle/config.json"

# measure RUNTIME
measure() {
    hyperfine --shell none --warmup 5 --runs "${RUNS:-100}" --export-json "$PEERS_TMP/times.json" \
        "$1 run --bundle $bundle peer-$1" > "$PEERS_TMP/hyperfine.log" 2>&1 ||
        fail "$1 has failed: $("$1" run --bundle "$bundle" "peer-$1" 2>&1)"
    jq '.results[0].times[] * 1000' "$PEERS_TMP/times.json" | summarize "$1 run, default spec"
}

measure runc
# crun 1.8 refuses hybrid cgroups whose v2 hierarchy has a controller. So that is hidden, in this script's mount
# namespace only.
if mountpoint --quiet /sys/fs/cgroup/unified; then
    mount -t tmpfs none /sys/fs/cgroup/unified || exit 1
    (measure crun)
    status=$?
    umount /sys/fs/cgroup/unified
    exit $status
fi
measure crun
