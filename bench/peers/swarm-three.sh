#!/bin/bash
# A Swarm of three managers: the time until a service of 30 replicas runs, and the time from SIGKILL of a node's
# daemons until its tasks run elsewhere. Each is measured $REPS times.
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"
need dockerd "$DOCKER_CLI" docker-registry curl jq busybox ip pgrep
REPS=${REPS:-3}

# managers_are_ready NODE
managers_are_ready() {
    local ready='map(select(.Status.State == "ready" and .ManagerStatus.Reachability == "reachable")) | length'
    [ "$(api "$1" /nodes | jq "$ready" 2> /dev/null)" = 3 ]
}

time_creations() {
    local repeat start node
    for repeat in $(seq "$REPS"); do
        start=$EPOCHREALTIME
        service_create n1 "s$repeat" 30 && wait_until 300 0.1 tasks_run n1 "s$repeat" 30 || return
        ms_since "$start"
        dk n1 service rm "s$repeat" > /dev/null
        for node in n1 n2 n3; do wait_until 120 0.2 has_no_containers $node || return; done
    done
}

# time_loss VICTIM OBSERVER
time_loss() {
    local id start
    id=$(dk "$2" node inspect --format '{{.ID}}' "$1") || return
    start=$EPOCHREALTIME
    dockerd_kill "$1"
    wait_until 120 0.05 tasks_run "$2" lost 6 "$id" && ms_since "$start"
}

# revive VICTIM OBSERVER: starts the node again, and spreads the tasks evenly.
revive() {
    remove_orphans "$1"
    sleep 1
    dockerd_start "$1" "peer-w${1#n}" && wait_until 60 0.2 managers_are_ready "$2" || return
    dk "$2" service update --quiet --detach --force --update-parallelism 0 --update-delay 0s lost > /dev/null
    sleep 8
    wait_until 120 0.2 tasks_run "$2" lost 6
}

net_make w 3
registry_start peer-w1 || exit 1
for number in 1 2 3; do dockerd_start n$number peer-w$number || exit 1; done
image_push n1 || exit 1
for node in n1 n2 n3; do dk $node pull --quiet "$IMAGE" > /dev/null || exit 1; done
dk n1 swarm init --advertise-addr 10.99.0.1 > /dev/null || exit 1
token=$(dk n1 swarm join-token --quiet manager)
for number in 2 3; do
    dk n$number swarm join --token "$token" --advertise-addr 10.99.0.$number 10.99.0.1:2377 > /dev/null || exit 1
done
wait_until 60 0.1 managers_are_ready n1 || exit 1
# The daemons become idle.
sleep 10
time_creations | summarize "3 nodes: service create --replicas 30 until all running"

service_create n1 lost 6 --restart-delay 0s && wait_until 120 0.1 tasks_run n1 lost 6 || exit 1
for role in follower leader; do
    for _ in $(seq "$REPS"); do
        leader=$(api n1 /nodes | jq -r '.[] | select(.ManagerStatus.Leader) | .Description.Hostname')
        follower=n2
        [ "$leader" != n2 ] || follower=n3
        if [ $role = leader ]; then nodes=("$leader" "$follower"); else nodes=("$follower" "$leader"); fi
        # Not in a pipeline: its subshell would forget the pid of the new daemon.
        time_loss "${nodes[@]}" >> "$PEERS_TMP/$role" && revive "${nodes[@]}" || exit 1
    done
    summarize "$role node killed: its tasks run elsewhere" < "$PEERS_TMP/$role"
done
