# shellcheck shell=sh disable=SC2154
# Replaces all keys with those in an RDB file. A running server can't load a file, so a temporary
# server verifies and loads it, and the real one replicates from that.

port=16380

temporary() { (unset REDISCLI_AUTH && "$cli" -s "$work/socket" "$@" 2>&1); }

clean_up() {
    "$cli" replicaof no one > /dev/null
    temporary shutdown nosave > /dev/null || true
    rm -rf "$work"
}

# await COMMAND...: repeats the command while the temporary server runs.
await() {
    until "$@"; do
        kill -0 "$server" 2> /dev/null || refuse "cannot load the dump: $(tail -n 5 "$work/log")"
        sleep 0.2
    done
}

is_loaded() { [ "$(temporary ping)" = PONG ]; }

is_replicated() {
    [ "$(info master_link_status)" != up ] || return 0
    attempts=$(temporary info stats | tr -d '\r' | sed -n 's/^sync_full://p')
    [ "${attempts:-0}" -lt 3 ] || refuse "the database cannot load the dump; see its logs"
    return 1
}

is_saved() { [ "$(info aof_rewrite_in_progress)$(info aof_rewrite_scheduled)" = 00 ]; }

import_dump() {
    connect
    work=$("$cli" config get dir | sed 1d)/pontoon-import
    clean_up
    trap clean_up EXIT
    mkdir -m 700 "$work"
    # The data is on the disk up to four times: this file, the replica's, its log, and the last save.
    limit=$((($(available_bytes "$work") - $(reserved_bytes "$work")) / 4))
    decompress | head -c "$limit" > "$work/dump.rdb"
    [ "$(stat -c %s "$work/dump.rdb")" -lt "$limit" ] || out_of_space
    case $(dd bs=5 count=1 < "$work/dump.rdb" 2> /dev/null) in
        REDIS | VALKE) ;;
        *) refuse "the dump isn't an RDB file" ;;
    esac

    # The dump may have the data types of modules.
    modules=$("$cli" module list | sed -n '/^path$/{n;s/^\//--loadmodule \//p;}')
    # shellcheck disable=SC2086
    "${cli%-cli}-server" --dir "$work" --bind 127.0.0.1 --port "$port" --unixsocket "$work/socket" \
        --databases "$("$cli" config get databases | sed 1d)" --save '' \
        --repl-diskless-sync-delay 0 $modules < /dev/null > "$work/log" 2>&1 &
    server=$!
    await is_loaded

    must replicaof 127.0.0.1 "$port"
    await is_replicated
    must replicaof no one
    await is_saved
    [ "$(info aof_last_bgrewrite_status)" = ok ] || refuse "the database cannot save the data"
    must save
}
