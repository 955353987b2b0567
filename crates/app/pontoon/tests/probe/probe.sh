#!/bin/sh
# probe.sh [PATH...]: prints what a program can observe, one `SECTION NAME = VALUE` a line. It needs only busybox, and changes nothing.
# Mount points and the PATHs are described with their owners and modes. ../it/cluster/view.rs reads the output.
# shellcheck disable=SC2016 # The quoted programs are awk's.
set -f

# The mounts below /proc, /sys and /dev that differ from kernel to kernel are described by their effect, in `masks` and `cgroups`.
# A mount that is on another one comes later; `hidden` means that a later one covers it.
mounts() {
    busybox awk '
        function has(list, word) { return index("," list ",", "," word ",") }
        function below(path, dir) { return dir == "/" || index(path "/", dir "/") == 1 }
        {
            for (dash = 7; $dash != "-"; dash++) { tag = $dash; sub(/:.*/, "", tag); tags[NR] = tags[NR] " " tag }
            id[NR] = $1; parent[NR] = $2; root[NR] = $4; path[NR] = $5; flags[NR] = $6
            type[NR] = $(dash + 1); options[NR] = $NF; of[$1] = $5; above[$1] = $2
        }
        END {
            for (i = 1; i <= NR; i++) {
                if (path[i] ~ "^/(proc|sys)/") continue
                is_bind = root[i] != "/" && path[i] != "/"
                text = (is_bind ? "bind" : type[i]) (has(flags[i], "ro") ? " ro" : " rw")
                # A bind has the other flags of the file system of the host.
                count = split(is_bind ? "noexec" : "nosuid nodev noexec noatime relatime", names, " ")
                for (n = 1; n <= count; n++) if (has(flags[i], names[n])) text = text " " names[n]
                count = is_bind ? 0 : split(options[i], all, ",")
                for (n = 1; n <= count; n++) if (all[n] ~ /^(size|nr_inodes|mode|ptmxmode|uid|gid)=/) text = text " " all[n]
                text = text tags[i] (path[i] == "/" ? "" : " on " of[parent[i]])
                for (j = 1; j <= NR; j++) {
                    if (j == i || !below(path[i], path[j])) continue
                    for (up = id[i]; up != id[j] && (up in above) && above[up] != up; ) up = above[up]
                    if (up != id[j]) { text = text " hidden"; break }
                }
                print "mount " path[i] (seen[path[i]]++ ? " #" seen[path[i]] : "") " = " text
            }
        }' /proc/self/mountinfo
}

masks() {
    for path in /proc/acpi /proc/interrupts /proc/kcore /proc/keys /proc/timer_list /proc/scsi /sys/firmware \
        /proc/bus /proc/fs /proc/irq /proc/sys /proc/sysrq-trigger; do
        [ -e "$path" ] && echo "$path"
    done | busybox awk '
        FILENAME != "-" { mounted[$5] = 1; next }
        { if ($1 in mounted) some = 1; else open = open " " $1 }
        END { print "process masks = " (!some ? "none" : open ? "not" open : "all") }' /proc/self/mountinfo -
}

files() {
    points=$(busybox awk '$5 !~ "^/(proc|sys|dev/pts)(/|$)" { print $5 }' /proc/self/mountinfo)
    # shellcheck disable=SC2086 # One word for each path.
    busybox stat -c 'file %n = %F %a %u:%g' $points /.dockerenv /run/.containerenv /etc/mtab /etc/hosts /etc/hostname /etc/resolv.conf \
        /tmp /run /run/secrets "$PWD" "$@" 2> /dev/null
    for path in $points "$@"; do
        case $path in / | /dev | /dev/*) continue ;; esac
        # shellcheck disable=SC2046 # The names go on one line.
        [ -d "$path" ] && echo "entries $path =" $(busybox ls -A "$path" 2> /dev/null)
    done
    [ -L /etc/mtab ] && echo "link /etc/mtab = $(busybox readlink /etc/mtab)"
}

environment() {
    busybox tr '\n\0' ' \n' < /proc/$$/environ | busybox sed 's/^\([^=]*\)=\{0,1\}/env \1 = /'
}

process() {
    busybox awk '
        BEGIN {
            split("Uid Gid Groups", list); for (i in list) section[list[i]] = "user"
            split("CapInh CapPrm CapEff CapBnd CapAmb", list); for (i in list) section[list[i]] = "capabilities"
            split("Umask NoNewPrivs Seccomp Cpus_allowed_list", list); for (i in list) section[list[i]] = "process"
        }
        { name = $1; sub(/:$/, "", name); $1 = "" }
        name in section { print section[name] " " name " =" $0 }' /proc/$$/status
    echo "process directory = $PWD"
    echo "process is_first = $(($$ == 1))"
    echo "process oom_score_adj = $(busybox cat /proc/$$/oom_score_adj)"
    busybox stat -L -c 'stream %n = %F %u' /proc/$$/fd/0 /proc/$$/fd/2 | busybox sed 's,/proc/.*/,,'
    for name in cgroup ipc net pid user uts; do
        echo "namespace $name = $(busybox readlink /proc/$$/ns/$name)"
    done
    busybox awk 'NR > 1 {
        name = substr($0, 5, 21); sub(/ +$/, "", name); split(substr($0, 27), both, " ")
        print "limit " name " soft = " both[1]; print "limit " name " hard = " both[2]
    }' /proc/$$/limits
}

# The value in the first of these files of the container's cgroup that exists; `max` for no limit.
setting() {
    value=max
    for file; do
        [ -r "$own/$file" ] && read -r value < "$own/$file" && break
    done
    case $value in -1 | 92233720368547*) value=max ;; esac
}

# Both versions of cgroups give the same values.
cgroups() {
    own=/sys/fs/cgroup version=1
    if [ -e $own/cgroup.controllers ]; then
        version=2 path=$(busybox sed -n 's/^0:://p' /proc/self/cgroup)
        [ -d "$own$path" ] && own=$own$path
    fi
    echo "cgroup version = $version"
    busybox awk '$5 == "/sys/fs/cgroup/memory" || $5 == "/sys/fs/cgroup" { access = substr($6, 1, 2) }
        $5 == "/sys" { sys = substr($6, 1, 2) }
        END { print "cgroup access = " access; print "process sysfs = " sys }' /proc/self/mountinfo
    setting memory.max memory/memory.limit_in_bytes
    memory=$value
    echo "cgroup memory = $memory"
    setting memory.swap.max memory/memory.memsw.limit_in_bytes
    [ $version = 1 ] && [ "$value" != max ] && value=$((value - memory))
    echo "cgroup swap = $value"
    setting memory.low memory/memory.soft_limit_in_bytes
    [ "$value" = max ] && value=0
    echo "cgroup reservation = $value"
    setting pids.max pids/pids.max
    echo "cgroup pids = $value"
    setting cpu.max cpu/cpu.cfs_quota_us
    quota=$value
    [ $version = 1 ] && setting cpu/cpu.cfs_period_us && quota="$quota $value"
    echo "cgroup quota = $quota"
    # These exist in one version only, or have another scale in each.
    if [ $version = 1 ]; then
        setting cpu/cpu.shares && echo "cgroup-v1 shares = $value"
        setting memory/memory.swappiness && echo "cgroup-v1 swappiness = $value"
        setting memory/memory.oom_control && echo "cgroup-v1 oom = $value"
        echo "cgroup-v1 devices = $(busybox sort "$own/devices/devices.list" | busybox tr '\n' ,)"
    else
        setting cpu.weight && echo "cgroup-v2 weight = $value"
        setting memory.oom.group && echo "cgroup-v2 oom_group = $value"
    fi
}

sysctls() {
    busybox sysctl -e net.ipv4.ip_unprivileged_port_start net.ipv4.ping_group_range net.ipv4.tcp_keepalive_time net.core.somaxconn \
        kernel.msgmax kernel.shmmni fs.mqueue.msg_max 2> /dev/null | busybox sed 's/^/sysctl /'
}

# Of the host's devices, which a privileged container has, one stands for all.
devices() {
    cd /dev || return
    # There is a link `core` only if the kernel has /proc/kcore.
    names=$(busybox ls -A | busybox grep -vx core)
    # shellcheck disable=SC2086 # One word for each name.
    set -- $names
    [ $# -gt 30 ] && set -- fd full kmsg null ptmx random stderr stdin stdout tty urandom zero
    busybox stat -c 'dev %N = %F %t:%T %a %u:%g' "$@" 2> /dev/null | busybox sed "s/'//g; s/ -> \(.*\) = .*/ = link to \1/"
}

names() {
    echo "name host = $(busybox hostname)"
    echo "name domain = $(busybox cat /proc/sys/kernel/domainname)"
    echo "name /etc/hostname = $(busybox cat /etc/hostname 2> /dev/null)"
    busybox awk '!/^[#;]/ && NF { key = $1; $1 = ""; all[key] = all[key] $0 } END { for (key in all) print "resolv " key " =" all[key] }' /etc/resolv.conf
    busybox awk '!/^#/ && NF { key = $1; $1 = ""; all[key] = all[key] $0 } END { for (key in all) print "hosts " key " =" all[key] }' /etc/hosts
}

# Kernels put tunnel devices into each namespace; they are down. On the host, `ip` complains about devices that go while it lists them.
network() {
    busybox ip -o link | busybox awk '/[<,]UP[,>]/ { sub(/[@:].*/, "", $2); print "interface " $2 " = up" }'
    busybox ip -o -4 address | busybox awk '{ all[$2] = all[$2] " " $4 } END { for (name in all) print "address " name " =" all[name] }'
    busybox ip -4 route | busybox awk '{ to = $1; $1 = ""; sub(/ +(scope|src|metric) .*/, ""); print "route " to " =" $0 }'
}

mounts
masks
files "$@"
environment
process
cgroups
sysctls
names
network 2> /dev/null
devices
