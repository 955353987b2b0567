# shellcheck shell=bash
# Makes the dump of a backup. It runs after the functions of one preset: connect, data_directory,
# find_obstacles, other_files and dump. After `refuse`, the volume is backed up as files.
#
# A dump is plain SQL. It begins with comments that hold the volume's other files, such as settings
# and certificates.
set -o pipefail
files_bytes_max=$((4 << 20))
wait_seconds=60

# While an entrypoint creates the database, a temporary server answers, but only on its socket.
wait_for_server() {
    local why
    until connect 2> /dev/null; do
        if [ "$SECONDS" -ge "$wait_seconds" ]; then
            why=$(connect 2>&1) ||
                refuse "cannot log in: ${why:-the server does not listen on the network}"
        fi
        sleep 1
    done
}

# Refuses a database that its dump would not bring back.
check() {
    local obstacles mount
    [[ $data/ == "$volume"/* ]] || refuse "the data is in $data, and not in the volume at $volume"
    while read -r _ mount _; do
        [[ $mount != "$volume"/* || ! -d $mount ]] || refuse "$mount is a second volume"
    done < /proc/self/mounts

    obstacles=$(find_obstacles "$data")
    [ -z "$obstacles" ] || refuse "${obstacles%%$'\n'*}"
}

save_files() {
    local path bytes=0
    other_files "$volume" "$data" | while IFS= read -r -d '' path; do
        if [[ -S $path || $(< /proc/self/mounts) == *" $path "* ]]; then continue; fi
        if [[ -L $path || $path == *[[:cntrl:]]* || ! (-f $path || -d $path) ]]; then
            refuse "a dump cannot hold $path, which is no plain file"
        fi
        bytes=$((bytes + 1024 + $(stat -c %s "$path")))
        if [ "$bytes" -gt "$files_bytes_max" ]; then
            refuse "the volume has over 4 MiB of files beside the database, such as $path"
        fi

        if [ -d "$path" ]; then
            stat -c '-- directory %a %u:%g %n' "$path"
        else
            stat -c '-- file %a %u:%g %n' "$path"
            base64 "$path" | sed 's/^/-- /'
            echo --
        fi
    done
    echo '-- end of files'
}

# save VOLUME
save() {
    volume=$1
    wait_for_server
    data=$(data_directory)
    data=${data%/}
    check
    save_files
    dump
}
