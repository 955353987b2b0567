# shellcheck shell=bash
# What the peers' scripts share. Source it, as root. Everything that a script creates is in the directory $PEERS_TMP,
# the cgroup $CGROUP and network namespaces named peer-*, and is removed when the script exits.
set -u

PEER_PIDS=()
PEER_NAMESPACES=()
CGROUP=peers-$$

fail() {
    echo "$*" >&2
    exit 1
}

# need PROGRAM...: fails, naming the Debian packages of the programs that are missing.
need() {
    local program missing=()
    for program in "$@"; do
        command -v "$program" > /dev/null && continue
        case $program in
            docker | dockerd) missing+=(docker.io) ;;
            busybox) missing+=(busybox-static) ;;
            ip) missing+=(iproute2) ;;
            pgrep) missing+=(procps) ;;
            *) missing+=("$program") ;;
        esac
    done
    [ ${#missing[@]} = 0 ] || fail "install these Debian packages: $(printf '%s\n' "${missing[@]}" | sort -u | xargs)"
}

# wait_until SECONDS PAUSE COMMAND...: repeats the command until it succeeds, for at most SECONDS.
wait_until() {
    local deadline=$((SECONDS + $1)) pause=$2
    shift 2
    until "$@"; do
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*" >&2 && return 1; }
        sleep "$pause"
    done
}

# ms_since START: the milliseconds since START, a value of $EPOCHREALTIME.
ms_since() {
    awk -v start="$1" -v end="$EPOCHREALTIME" 'BEGIN { printf "%.1f\n", (end - start) * 1000 }'
}

# summarize LABEL: prints the median and range of the milliseconds on standard input, as parts/peers.py parses them.
summarize() {
    sort -n | awk -v label="$1" '
        { sample[NR] = $1 }
        END {
            if (!NR) { printf "%-58s no samples\n", label; exit }
            median = (sample[int((NR + 1) / 2)] + sample[int(NR / 2) + 1]) / 2
            printf "%-58s median %.1f ms  (min %.1f, max %.1f, n=%d)\n", label, median, sample[1], sample[NR], NR
        }'
}

# net_make PREFIX COUNT: the namespaces peer-PREFIX1 and so on, on one bridge, with the addresses 10.99.0.1 and so on.
# They have no default route, so nothing leaves the machine.
net_make() {
    local switch=peer-${1}sw number host
    namespace_add "$switch"
    ip -n "$switch" link add br0 type bridge
    ip -n "$switch" link set br0 up
    for number in $(seq "$2"); do
        host=peer-$1$number
        namespace_add "$host"
        ip -n "$host" link set lo up
        ip -n "$host" link add eth0 type veth peer name "port$number" netns "$switch"
        ip -n "$host" addr add "10.99.0.$number/24" dev eth0
        ip -n "$host" link set eth0 up
        ip -n "$switch" link set "port$number" master br0 up
    done
}

namespace_add() {
    ip netns add "$1" || fail "if no other benchmark is running, remove the namespace: ip netns delete $1"
    PEER_NAMESPACES+=("$1")
}

# busybox_root DIR: a root file system with busybox.
busybox_root() {
    local applet
    mkdir -p "$1"/{bin,etc,proc,sys,dev,tmp}
    cp "$(command -v busybox)" "$1/bin/busybox"
    for applet in $(busybox --list); do
        [ "$applet" = busybox ] || ln -sf busybox "$1/bin/$applet"
    done
    echo 'root:x:0:0:root:/:/bin/sh' > "$1/etc/passwd"
}

# image_tar FILE: that file system as an archive for `docker import`.
image_tar() {
    busybox_root "$PEERS_TMP/image"
    tar -C "$PEERS_TMP/image" -cf "$1" .
}

clean_up() {
    local namespace
    trap - EXIT INT TERM
    cpu_report
    dockerd_stop_all
    [ ${#PEER_PIDS[@]} = 0 ] || kill -KILL "${PEER_PIDS[@]}" 2> /dev/null
    wait 2> /dev/null
    for namespace in "${PEER_NAMESPACES[@]}"; do ip netns delete "$namespace"; done
    cgroup_leave
    rm -rf "$PEERS_TMP"
}

# shellcheck source-path=SCRIPTDIR source=cpu.sh
. "$(dirname "${BASH_SOURCE[0]}")/cpu.sh"
# shellcheck source-path=SCRIPTDIR source=docker.sh
. "$(dirname "${BASH_SOURCE[0]}")/docker.sh"

[ "$(id -u)" = 0 ] || fail "run this as root, which namespaces and cgroups require"
# Numbers are read and written with a decimal point.
export LC_ALL=C
PEERS_TMP=$(mktemp -d /tmp/peers.XXXXXX) || exit 1
trap clean_up EXIT
trap 'exit 130' INT TERM
cgroup_enter
