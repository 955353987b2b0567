#!/bin/sh
# dockerd.sh PACKAGES DIR: runs the dockerd that is unpacked in PACKAGES, with its data and socket in DIR. It needs a mount namespace of its own.
set -eu
packages=$1 dir=$2
mkdir -p "$dir"
exec >> "$dir/log" 2>&1
# The programs need the libraries of their release.
mount -t overlay overlay -o "lowerdir=$packages/usr:/usr" /usr
for name in etc opt var; do
    mkdir -p "$dir/$name/upper" "$dir/$name/work"
    mount -t overlay overlay -o "lowerdir=/$name,upperdir=$dir/$name/upper,workdir=$dir/$name/work" "/$name"
done
mount -t tmpfs tmpfs /run
# Today's Docker leaves containers the soft limit that systemd gives to services.
prlimit --pid $$ --nofile=1024:
# After a power loss, another process may have the old ID.
rm -f "$dir/pid"
exec dockerd --pidfile "$dir/pid" --host "unix://$dir/docker.sock" --data-root "$dir/data" --cgroup-parent /pontoon-record-docker
