# shellcheck shell=bash
# Recovers PostgreSQL in a verification container, in two steps:
#
#   unpack             extracts the base backup on standard input, and prints the owner of its files
#   replay WAL [TIME]  as that owner, replays the segments in the directory WAL and stops the server.
#                      It uses BUFFERS_MB of memory for the pages that it changes
#
# WAL that spans several timelines comes with the history file of the last one.
#
# A replay prints "target" if it has stopped at TIME, and otherwise the position where the WAL ended.
set -euo pipefail
: "${PGDATA:?is not set in the container}"

unpack() {
    local owner
    umask 022
    mkdir -p "$PGDATA"
    # The volume's other files may have come from a backup that also has an older data directory.
    (shopt -s dotglob nullglob && rm -rf -- "${PGDATA:?}"/*)
    # GNU tar otherwise moves 10 KiB at a time. BusyBox lacks these options, and ignores the variable.
    TAR_OPTIONS='--blocking-factor=512 --read-full-records' tar --numeric-owner -xpf - -C "$PGDATA"
    cat > /dev/null

    owner=$(stat -c %u:%g "$PGDATA/PG_VERSION")
    [ "$EUID" != 0 ] || chown "$owner" "$PGDATA"
    chmod 700 "$PGDATA"
    echo "$owner"
}

control() { LC_ALL=C pg_controldata "$PGDATA" | sed -n "s/^$1: *//p"; }

# The user's settings are left out: they could run an archive_command or scheduled jobs, name another
# recovery target, or need more memory than is free. Without hot_standby, limits such as
# max_connections don't have to match the original's.
write_settings() {
    local prepared history timeline=current
    for history in "$1"/*.history; do
        [ ! -e "$history" ] || timeline=$((16#$(basename "$history" .history)))
    done
    prepared=$(control 'max_prepared_xacts setting')
    echo 'local all all reject' > "$work/pg_hba.conf"
    cat > "$work/postgresql.conf" << END
hba_file = '$work/pg_hba.conf'
ident_file = '/dev/null'
unix_socket_directories = '$work'
listen_addresses = ''
lc_messages = 'C'
log_line_prefix = ''
log_checkpoints = off
shared_buffers = ${BUFFERS_MB}MB
huge_pages = off
hot_standby = off
autovacuum = off
restart_after_crash = off
max_logical_replication_workers = 0
max_prepared_transactions = $((prepared > 1000 ? prepared : 1000))
track_commit_timestamp = $(control 'track_commit_timestamp setting')
# The node syncs the whole volume afterwards.
fsync = off
wal_recycle = off
restore_command = 'test -e $1/%f && cp $1/%f %p'
recovery_target_timeline = '$timeline'
recovery_target_action = 'promote'
END
}

# Runs the server until it has been promoted, and stops it. Fails if it exits before that.
recover() {
    local server
    postgres -D "$PGDATA" --config-file="$work/postgresql.conf" "$@" > "$work/log" 2>&1 &
    server=$!
    while kill -0 "$server" 2> /dev/null; do
        if grep -qs '^ready' "$PGDATA/postmaster.pid"; then
            kill -INT "$server"
            break
        fi
        sleep 0.1
    done
    wait "$server" && [ ! -e recovery.signal ]
}

fail() {
    grep -E -m 3 '^(FATAL|PANIC):|by signal' "$work/log" >&2 || tail -n 3 "$work/log" >&2
    exit 1
}

replay() {
    local wal=$1 time=${2:-} histories
    work=$(mktemp -d)
    cd "$PGDATA"
    rm -f standby.signal backup_manifest pg_wal/*.history
    [ ! -e postgresql.auto.conf ] || mv postgresql.auto.conf "$work/"
    write_settings "$wal"
    touch recovery.signal

    if [ -n "$time" ] && recover --recovery-target-time="$time"; then
        echo target
    else
        # PostgreSQL only knows that it has reached a time when it sees a later commit. Without one,
        # all of the WAL is wanted, and the node checks that the replay got to its end.
        [ -z "$time" ] || grep -q '^FATAL: *recovery ended before configured' "$work/log" || fail
        recover || fail
        histories=(pg_wal/*.history)
        tail -n 1 "${histories[-1]}" | cut -f 2
    fi

    [ "$(control 'Database cluster state')" = 'shut down' ] || fail
    [ ! -e "$work/postgresql.auto.conf" ] || mv "$work/postgresql.auto.conf" .
    # The WAL may have indexes that another image has built, so the next start must check them.
    [ ! -e pontoon-collation ] || sed -i '2,$d' pontoon-collation
    rm -f backup_label.old tablespace_map.old postmaster.opts
}
