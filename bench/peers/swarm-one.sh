#!/bin/bash
# A Swarm of one node: the time until services of $COUNTS replicas run, the time to replace a killed task, and memory.
# Each time is measured $REPS times.
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"
need dockerd "$DOCKER_CLI" docker-registry curl jq busybox ip pgrep
REPS=${REPS:-5}

# total_kb FIELD PID...: the sum of the processes' Rss or Pss.
total_kb() {
    local pid
    for pid in "${@:2}"; do cat "/proc/$pid/smaps_rollup"; done |
        awk -v field="$1:" '$1 == field { sum += $2 } END { print sum + 0 }'
}

# print_memory LABEL, as parts/memory.py parses it.
print_memory() {
    local shims
    mapfile -t shims < <(shim_pids n1)
    echo "$1: dockerd RSS $(total_kb Rss "${DOCKERD_PIDS[n1]}") kB, containerd RSS $(total_kb Rss "$(containerd_pid n1)") kB," \
        "shims ${#shims[@]} RSS sum $(total_kb Rss "${shims[@]}") kB, PSS sum $(total_kb Pss "${shims[@]}") kB" >&2
}

# time_creations REPLICAS
time_creations() {
    local repeat start pause=0.1
    # Polling costs CPU time, so only short waits poll often.
    [ "$1" -ge 10 ] || pause=0.02
    for repeat in $(seq "$REPS"); do
        start=$EPOCHREALTIME
        service_create n1 "s$1-$repeat" "$1" && wait_until 300 $pause tasks_run n1 "s$1-$repeat" "$1" || return
        ms_since "$start"
        if [ "$1" = 50 ] && [ "$repeat" = "$REPS" ]; then
            sleep 3
            print_memory "with 50 containers"
        fi
        dk n1 service rm "s$1-$repeat" > /dev/null
        wait_until 120 0.2 has_no_containers n1 || return
    done
}

time_replacements() {
    local container pid task start
    service_create n1 killed 5 --restart-delay 0s && wait_until 300 0.02 tasks_run n1 killed 5 || return
    sleep 2
    for _ in $(seq "$REPS"); do
        container=$(dk n1 ps --quiet --filter label=com.docker.swarm.service.name=killed | head -1)
        read -r pid task < <(dk n1 inspect --format '{{.State.Pid}} {{index .Config.Labels "com.docker.swarm.task.id"}}' "$container")
        # The pid of a container that has exited is 0, which would name this script's process group.
        [ "${pid:-0}" -gt 0 ] || return
        start=$EPOCHREALTIME
        kill -KILL "$pid"
        wait_until 120 0.02 tasks_run n1 killed 5 "$task" || return
        ms_since "$start"
        sleep 1
    done
    dk n1 service rm killed > /dev/null
    wait_until 120 0.2 has_no_containers n1
}

net_make s 1
registry_start peer-s1 && dockerd_start n1 peer-s1 && image_push n1 || exit 1
dk n1 swarm init --advertise-addr 10.99.0.1 > /dev/null || exit 1
# The daemons become idle.
sleep 10
print_memory "one-node swarm idle"
for count in ${COUNTS:-1 10 50}; do
    time_creations "$count" | summarize "service create --replicas $count until $count running"
done
time_replacements | summarize "killed task replaced (--restart-delay 0s)"
