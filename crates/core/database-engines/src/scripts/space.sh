# shellcheck shell=sh
# Keeps a load from filling the disk, which the original database usually shares.

# reserved_bytes DIRECTORY: what a load must leave free. That is 1 GiB, or half of what is free now.
reserved_bytes() {
    half=$(($(available_bytes "$1") / 2))
    echo $((half < 1073741824 ? half : 1073741824))
}

out_of_space() {
    trap '' USR1
    refuse "stopped loading the data, because the disk is almost full; free up space, and try again"
}

# watch_space DIRECTORY COMMAND...: when the space runs out, fails this script and ends the load with
# the command. An index build reads no input, so a filter in the stream wouldn't notice that.
watch_space() {
    reserved=$(reserved_bytes "$1")
    trap out_of_space USR1
    (
        directory=$1
        shift
        while sleep 0.5 && kill -0 $$; do
            if [ "$(available_bytes "$directory")" -lt "$reserved" ]; then
                kill -USR1 $$ && "$@" || true
            fi
        done
    ) < /dev/null > /dev/null 2>&1 &
}
