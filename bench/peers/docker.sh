# shellcheck shell=bash
# Part of lib.sh: Docker engines, each in a network namespace of its own. NODE is the name and host name of one.

DOCKER_CLI=${DOCKER_CLI:-docker}
# The image of services, in the registry that `registry_start` runs.
IMAGE=10.99.0.1:5000/busybox:1
declare -A DOCKERD_PIDS=()

# dk NODE ARGUMENT...: the `docker` command.
dk() {
    "$DOCKER_CLI" -H "unix://$PEERS_TMP/$1/docker.sock" "${@:2}"
}

# api NODE PATH: a GET request to the engine.
api() {
    curl --silent --globoff --max-time 60 --unix-socket "$PEERS_TMP/$1/docker.sock" "http://docker$2"
}

# dockerd_start NODE NAMESPACE
dockerd_start() {
    local dir=$PEERS_TMP/$1
    mkdir -p "$dir"
    rm -f "$dir/docker.pid"
    # Not `ip netns exec`, which hides /sys/fs/cgroup.
    # shellcheck disable=SC2016 # The inner shell expands its arguments.
    nsenter --net="/run/netns/$2" unshare --uts sh -c 'hostname "$0" && exec dockerd "$@"' "$1" \
        --data-root "$dir/data" --exec-root "$dir/exec" --host "unix://$dir/docker.sock" --pidfile "$dir/docker.pid" \
        --storage-driver overlay2 --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "/$CGROUP/$1" \
        --insecure-registry 10.99.0.0/24 --log-level warn >> "$dir/dockerd.log" 2>&1 &
    DOCKERD_PIDS[$1]=$!
    disown $!
    wait_until 30 0.1 dockerd_answers "$1" || { tail -20 "$dir/dockerd.log" >&2 && return 1; }
}

dockerd_answers() {
    [ "$(api "$1" /_ping)" = OK ]
}

# containerd_pid NODE
containerd_pid() {
    pgrep --parent "${DOCKERD_PIDS[$1]}" --exact containerd
}

# shim_pids NODE: the shims that use this node's containerd.
shim_pids() {
    pgrep --full "containerd-shim.* $PEERS_TMP/$1/exec/"
}

# dockerd_kill NODE: kills both daemons. Their containers keep running.
dockerd_kill() {
    local containerd
    containerd=$(containerd_pid "$1")
    kill -KILL "${DOCKERD_PIDS[$1]}" ${containerd:+"$containerd"} 2> /dev/null
}

# remove_orphans NODE: removes the containers, shims and mounts that killed daemons have left.
remove_orphans() {
    local shim container
    for shim in $(shim_pids "$1"); do
        for container in $(pgrep --parent "$shim"); do kill -KILL "$container" 2> /dev/null; done
        kill -KILL "$shim" 2> /dev/null
    done
    sleep 0.5
    awk -v dir="$PEERS_TMP/$1/" 'index($2, dir) == 1 { print $2 }' /proc/mounts | sort -r | xargs -r umount --lazy
}

dockerd_stop_all() {
    local node
    for node in "${!DOCKERD_PIDS[@]}"; do kill "${DOCKERD_PIDS[$node]}" 2> /dev/null; done
    for node in "${!DOCKERD_PIDS[@]}"; do
        wait_until 15 0.1 test ! -e "/proc/${DOCKERD_PIDS[$node]}" || dockerd_kill "$node"
        remove_orphans "$node"
    done
}

# registry_start NAMESPACE: a registry for $IMAGE. Swarm asks the registry before it starts a task.
registry_start() {
    cat > "$PEERS_TMP/registry.yml" << END
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: $PEERS_TMP/registry}}
http: {addr: "10.99.0.1:5000"}
END
    nsenter --net="/run/netns/$1" docker-registry serve "$PEERS_TMP/registry.yml" > "$PEERS_TMP/registry.log" 2>&1 &
    PEER_PIDS+=($!)
    wait_until 10 0.1 nsenter --net="/run/netns/$1" curl --silent --noproxy '*' --output /dev/null http://10.99.0.1:5000/v2/
}

# image_push NODE: imports $IMAGE, and pushes it to the registry.
image_push() {
    image_tar "$PEERS_TMP/image.tar"
    dk "$1" import "$PEERS_TMP/image.tar" $IMAGE > /dev/null && dk "$1" push --quiet $IMAGE > /dev/null
}

# service_create NODE SERVICE REPLICAS [OPTION...]
service_create() {
    # Without the trap, process 1 ignores SIGTERM, and each stop takes 10 s.
    dk "$1" service create --quiet --detach --name "$2" --replicas "$3" "${@:4}" $IMAGE \
        sh -c 'trap "exit 0" TERM; while :; do sleep 3600 & wait; done' > /dev/null
}

# tasks_run NODE SERVICE COUNT [ID]: whether COUNT tasks run, not counting the task or the node with this ID.
tasks_run() {
    local count
    count=$(api "$1" "/tasks?filters={\"service\":[\"$2\"],\"desired-state\":[\"running\"]}" |
        jq --arg id "${4-}" 'map(select(.Status.State == "running" and .ID != $id and .NodeID != $id)) | length' 2> /dev/null)
    [ "$count" = "$3" ]
}

# has_no_containers NODE
has_no_containers() {
    [ -z "$(dk "$1" ps --all --quiet)" ]
}
