# shellcheck shell=bash
# Part of lib.sh: the share of the cores that other processes use. A script and its containers run in the cgroup
# $CGROUP, so that their own part can be subtracted.

# With cgroups v1, the hierarchy that counts CPU time.
CPU_HIERARCHY=/sys/fs/cgroup/cpuacct
[ -d $CPU_HIERARCHY ] || CPU_HIERARCHY=/sys/fs/cgroup

cgroup_enter() {
    # With cgroups v2, a cgroup with children has no processes of its own.
    mkdir -p "$CPU_HIERARCHY/$CGROUP/script"
    echo $$ > "$CPU_HIERARCHY/$CGROUP/script/cgroup.procs"
    STARTED_AT=$EPOCHREALTIME
    BUSY_AT_START=$(busy_seconds)
}

cgroup_leave() {
    local dir
    echo $$ > $CPU_HIERARCHY/cgroup.procs
    for dir in "/sys/fs/cgroup/$CGROUP" /sys/fs/cgroup/*/"$CGROUP"; do
        [ ! -d "$dir" ] || find "$dir" -depth -type d -exec rmdir {} +
    done
}

# The CPU time of all processes since boot.
busy_seconds() {
    awk -v ticks="$(getconf CLK_TCK)" '/^cpu / { printf "%.2f\n", ($2 + $3 + $4 + $7 + $8 + $9) / ticks }' /proc/stat
}

# The CPU time of this script.
own_seconds() {
    if [ $CPU_HIERARCHY = /sys/fs/cgroup ]; then
        awk '/^usage_usec/ { print $2 / 1e6 }' "$CPU_HIERARCHY/$CGROUP/cpu.stat"
    else
        awk '{ print $1 / 1e9 }' "$CPU_HIERARCHY/$CGROUP/cpuacct.usage"
    fi
}

# Prints both shares, as parts/peers.py parses them.
cpu_report() {
    awk -v ms="$(ms_since "$STARTED_AT")" -v cores="$(nproc)" -v own="$(own_seconds)" \
        -v before="$BUSY_AT_START" -v after="$(busy_seconds)" '
        BEGIN {
            others = after - before - own
            if (others < 0) others = 0
            percent = ms / 1000 * cores / 100
            printf "[%.0f s; CPU of %d cores: this script %.0f%%, others %.0f%%]\n", ms / 1000, cores, own / percent, others / percent
        }'
}
