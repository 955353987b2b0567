# shellcheck shell=bash disable=SC2034,SC2154
# The start wrapper's part for pairs. It uses the wrapper's functions, and `is_member`.

# A server in recovery needs the limits with which its WAL was written.
keep_limits() {
    local control entry name needed configured kept=''
    control=$(LC_ALL=C pg_controldata "$PGDATA")
    for entry in max_connections max_worker_processes max_wal_senders \
        max_prepared_xacts:max_prepared_transactions max_locks_per_xact:max_locks_per_transaction; do
        [[ $control =~ ${entry%:*}\ setting:\ +([0-9]+) ]] || continue
        name=${entry#*:} needed=${BASH_REMATCH[1]}
        configured=$(postgres -C "$name" "$@")
        [ "$configured" -lt "$needed" ] || continue
        pair_options+=("--$name=$needed")
        kept+="${kept:+, }$name = $needed"
    done
    [ -z "$kept" ] || pair_options+=("--pontoon.kept_limits=$kept")
}

# Indexes can't be rebuilt in recovery, and the other server would get them, too.
check_sort_order() {
    local last
    last=$(last_library "$PGDATA")
    [ -z "$last" ] || [ "$last" = "$(c_library)" ] ||
        refuse "pontoon: this image sorts text differently, so it can't serve a database that has a" \
            "standby. Go back to the previous image, remove the standby, and then change the image"
}

# After a crash, PostgreSQL's own restart would leave a promoted server writable.
start_read_only() {
    check_sort_order
    rm -f "$PGDATA/pontoon-read-only" "$PGDATA/recovery.signal"
    : > "$PGDATA/standby.signal"
    pair_options=(--restart-after-crash=off --hot-standby=on --recovery-target-timeline=latest
        --recovery-min-apply-delay=0 --wal-receiver-timeout=2s --wal-receiver-status-interval=1s
        --wal-retrieve-retry-interval=200ms --max-standby-streaming-delay=1s --max-standby-archive-delay=1s)
    keep_limits "$@"
    # These would override the WAL receiver's password file.
    unset PGPASSWORD PGSERVICE
}

# The term goes last, so an interrupted start does all of this again.
leave_pair() {
    remove_lines "$PGDATA/postgresql.auto.conf" 'pontoon_link_'
    remove_access
    [ -e "$PGDATA/pontoon-term" ] || return 0
    remove_lines "$PGDATA/postgresql.auto.conf" "^restart_after_crash = 'off'"
    [ -e "$PGDATA/pontoon-read-only" ] || rm -f "$PGDATA/standby.signal"
    rm "$PGDATA/pontoon-term"
    sync "$PGDATA"
}

prepare_pair() {
    local pid settings=${PGDATA:-}/postgresql.auto.conf
    [ -s "${PGDATA:-}/PG_VERSION" ] || return 0
    [ -e "$PGDATA/pontoon-term" ] || grep -Eqs 'pontoon(_link_|-pair)' "$settings" "$PGDATA/pg_hba.conf" ||
        return 0
    if read -r pid 2> /dev/null < "$PGDATA/postmaster.pid" && [ "$pid" != $$ ] &&
        [ "/proc/$pid/cwd" -ef "$PGDATA" ]; then
        refuse "pontoon: the server is already running"
    fi

    # The certificate that a running server was given. From now on, it comes with the container.
    if grep -qs 'pontoon-pair\.pem' "$settings"; then
        remove_lines "$settings" '^ssl(_cert_file|_key_file)? = '
    fi
    rm -rf "$PGDATA/pontoon-pair.pem" "$PGDATA"/pg_replslot/pontoon_link_*
    if "$is_member" && [ -e "$PGDATA/pontoon-term" ]; then
        remove_lines "$settings" '^primary_(conninfo|slot_name) = '
        start_read_only "$@"
    else
        leave_pair
    fi
}
