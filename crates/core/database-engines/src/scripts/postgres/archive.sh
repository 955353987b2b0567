# shellcheck shell=bash
# The commands for point-in-time recovery. They run in the database's container, after the functions
# of shared.sh and preset.sh.
#
#   observe VOLUME   prints the server's WAL position as JSON, or null for a standby
#   keep VOLUME      the same, after it has updated the slot for FREE_BYTES and ARCHIVED_POSITION.
#                    The slot doesn't advance if ARCHIVED_TIMELINE is set, and isn't the server's
#   follow VOLUME    updates the slot of a pair's standby likewise, and prints null
#   release VOLUME   drops the slot, and removes its limit
#   base VOLUME      writes a base backup to standard output
set -euo pipefail
action=$1
volume=$2

fail() {
    echo "$*" >&2
    exit 1
}

check_layout() {
    [[ ${PGDATA%/}/ == "$volume"/* ]] || fail "the data is in $PGDATA, outside the volume at $volume"
    [ ! -L "$PGDATA/pg_wal" ] || fail "pg_wal must be in the data directory"
    ! compgen -G "$PGDATA/pg_tblspc/*" > /dev/null || fail "tablespaces aren't supported"
}

run() {
    PGOPTIONS='-c search_path=pg_catalog -c statement_timeout=8s' sql "$@"
}

# Pontoon's own limits are 7 MiB more than a multiple of 16, which tells them from the user's. While
# the server has a slot for its standby, the limit is that slot's.
read_settings() {
    cat << 'SQL'
SELECT pg_is_in_recovery() AS is_standby, setting AS old_limit, setting::int % 16 = 7 AS is_our_limit,
    EXISTS (SELECT FROM pg_replication_slots WHERE slot_name <> :'slot' AND NOT temporary)
        AS has_other_slots,
    EXISTS (SELECT FROM pg_replication_slots WHERE starts_with(slot_name, 'pontoon_link'))
        AS has_link,
    CASE WHEN pg_is_in_recovery() THEN 'pg_last_wal_replay_lsn()' ELSE 'pg_current_wal_flush_lsn()' END
        AS wal_end
FROM pg_settings WHERE name = 'max_slot_wal_keep_size' \gset
SQL
}

remove_limit() {
    cat << 'SQL'
\if :has_link
\elif :is_our_limit
    ALTER SYSTEM RESET max_slot_wal_keep_size;
    SELECT pg_reload_conf() \gset
\endif
SQL
}

# The slot may hold a quarter of the space that the disk would have without its WAL, from 64 MiB to
# 64 GiB. The rest is for the data, and for the WAL until the next checkpoint enforces the limit. A
# power of two keeps the setting from changing all the time.
choose_limit() {
    cat << 'SQL'
SELECT (2 ^ floor(log(2, least(65536, greatest(64, bytes / 4 / 1048576)))))::int AS cap
FROM (SELECT :free + coalesce(max(:wal_end - restart_lsn), 0) AS bytes
    FROM pg_replication_slots WHERE slot_name = :'slot') AS space \gset
SQL
}

# PostgreSQL enforces max_slot_wal_keep_size even while Pontoon is down. But the setting applies to
# all slots, so it is left alone if the user has set it or has other slots. The slot is also dropped
# here, which covers those cases. On another timeline, the archive's end may be past the fork, and the
# WAL before that is still needed.
keep_slot() {
    choose_limit
    printf '%s\n' '\if :has_other_slots'
    remove_limit
    cat << 'SQL'
\else
    SELECT :old_limit = -1 OR (:'is_our_limit' AND :old_limit <> :cap + 7) AS sets_limit,
        :cap + 7 AS new_limit \gset
    \if :sets_limit
        ALTER SYSTEM SET max_slot_wal_keep_size = :new_limit;
        SELECT pg_reload_conf() \gset
    \endif
\endif

SELECT count(pg_replication_slot_advance(slot_name, :'archived')) FROM pg_replication_slots
WHERE slot_name = :'slot' AND wal_status <> 'lost'
    AND :'archived' > restart_lsn AND CASE WHEN pg_is_in_recovery() THEN restart_lsn < :wal_end
        ELSE :'archived' < :wal_end
            AND :'timeline' IN ('', left(pg_walfile_name(:wal_end), 8)) END \gset

SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots
WHERE slot_name = :'slot' AND (restart_lsn IS NULL OR wal_status = 'lost'
    OR :wal_end - restart_lsn > :cap * 1048576::bigint) \gset

SELECT count(pg_create_physical_replication_slot(:'slot', true))
WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = :'slot') \gset
SQL
}

# A base backup waits until the user's archive_command has saved its WAL. pg_stat_archiver doesn't
# count a command that hangs or is missing as a failure, so this looks for a lack of progress.
read_archiver() {
    cat << 'SQL'
SELECT current_setting('archive_mode') <> 'off'
    AND coalesce(last_archived_time < now() - interval '2 minutes', true)
    AND EXISTS (SELECT FROM pg_ls_archive_statusdir()
        WHERE name LIKE '%.ready' AND modification < now() - interval '2 minutes') AS is_stuck
FROM pg_stat_archiver \gset
SQL
}

# Ends a base backup that would wait in vain. The next attempt reports why.
end_stuck_base() {
    read_archiver
    cat << 'SQL'
SELECT count(pg_terminate_backend(pid))
FROM pg_stat_progress_basebackup JOIN pg_stat_activity USING (pid)
WHERE :'is_stuck' AND application_name = 'pontoon-base'
    AND phase = 'waiting for wal archiving to finish' \gset
SQL
}

check_archiver() {
    local is_stuck
    is_stuck=$({ read_archiver; printf '%s\n' '\echo :is_stuck'; } | run)
    [ "$is_stuck" = f ] || fail "PostgreSQL's own archive_command is failing or stuck, and a base" \
        "backup has to wait for it; see the database's log, and fix the command or turn off archive_mode"
}

# The time is read first, then the end of the WAL, and last how much of it is flushed. An
# asynchronous commit is flushed within three times wal_writer_delay.
print_state() {
    cat << 'SQL'
SELECT to_json(clock) AS now, to_json(clock - 3 * current_setting('wal_writer_delay')::interval) AS until
FROM clock_timestamp() AS clock \gset
SELECT pg_current_wal_insert_lsn() - '0/0' AS inserted \gset
SELECT json_build_object(
    'now', :'now'::json,
    'until', :'until'::json,
    'inserted', :inserted,
    'flushed', flushed - '0/0',
    'file', pg_walfile_name(flushed),
    'segmentBytes', pg_size_bytes(current_setting('wal_segment_size')),
    'directory', current_setting('data_directory'),
    'slot', (SELECT restart_lsn - '0/0' FROM pg_replication_slots WHERE slot_name = :'slot'))
FROM pg_current_wal_flush_lsn() AS flushed;
SQL
}

# psql has to read all of this. After a `\quit`, the rest of the output would fail with SIGPIPE.
inspect() {
    read_settings
    printf '%s\n' '\if :is_standby' '\echo null' '\else'
    if [ "$action" = keep ]; then
        keep_slot
        end_stuck_base
    fi
    print_state
    printf '%s\n' '\endif'
}

follow() {
    read_settings
    printf '%s\n' '\if :is_standby'
    keep_slot
    printf '%s\n' '\endif' '\echo null'
}

release() {
    read_settings
    echo "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = :'slot';"
    remove_limit
}

connect || fail "the server doesn't accept connections"
version=$(< "$PGDATA/PG_VERSION")
if [ "${version%%.*}" -lt 13 ]; then
    [ "$action" != release ] || exit 0
    fail "point-in-time recovery needs PostgreSQL 13 or later, but this is version $version"
fi

slot=(--set slot=pontoon_archive)
case $action in
    observe | keep | follow)
        check_layout
        if [ "$action" = follow ]; then follow; else inspect; fi |
            run "${slot[@]}" --set "free=${FREE_BYTES:?}" --set "archived=${ARCHIVED_POSITION:?}" \
                --set "timeline=${ARCHIVED_TIMELINE:-}"
        ;;
    release) release | run "${slot[@]}" ;;
    base)
        check_layout
        check_archiver
        export PGAPPNAME=pontoon-base
        exec pg_basebackup --no-password --pgdata=- --format=tar --wal-method=none \
            --checkpoint=fast --no-manifest --no-estimate-size --label=pontoon
        ;;
esac
