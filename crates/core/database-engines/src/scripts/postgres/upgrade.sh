# shellcheck shell=bash
# The checks before and after a major upgrade, and read-only mode.

# Tells our standby.signal from that of a real standby. Its first line names its operation. It also
# exists while that operation keeps WAL.
marker=$PGDATA/pontoon-read-only

major_version() {
    connect
    sql --command "SELECT current_setting('server_version_num')::int / 10000"
}

# Prints nothing without a marker.
read_only_owner() {
    local line=
    [ -e "$marker" ] || return 0
    read -r line < "$marker" || true
    if [[ $line == '# operation '?* ]]; then echo "${line##* }"; else echo unknown; fi
}

is_read_only() {
    if [ -e "$marker" ]; then
        connect
        sql --command 'SELECT pg_is_in_recovery()'
    else
        echo f
    fi
}

# Prints what a dump would lose, and what would keep the server from running as a standby.
find_obstacles() {
    local is_ours=f
    connect
    if [ "$(sql --command 'SHOW server_version_num')" -lt 120000 ]; then
        echo "upgrades need PostgreSQL 12 or later; use an export and an import instead"
        return
    fi
    [ ! -e "$marker" ] || is_ours=t
    sql --command "
        SELECT 'the server is a standby; upgrade its primary' WHERE pg_is_in_recovery() AND NOT '$is_ours'
        UNION ALL SELECT format('the setting %s prevents read-only mode; reset it', name)
            FROM pg_settings WHERE (name, setting) IN (('hot_standby', 'off'), ('wal_level', 'minimal'))
                OR (name IN ('primary_conninfo', 'restore_command') AND setting <> '')
        UNION ALL SELECT format('the tablespace %I is outside of the volume; move its tables', spcname)
            FROM pg_tablespace WHERE spcname !~ '^pg_'
        UNION ALL SELECT format('the database %I allows no connections; allow them, or drop it', datname)
            FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'
        UNION ALL SELECT format('the transaction %L is prepared; commit it, or roll it back', gid)
            FROM pg_prepared_xacts
        UNION ALL SELECT format('the replication slot %I would be lost; drop it first', slot_name)
            FROM pg_replication_slots WHERE slot_name !~ '^pontoon' AND NOT temporary
        UNION ALL SELECT format('the subscription %I would lose its position; drop it first', subname)
            FROM pg_subscription"
    archive_obstacle
    # A standby empties unlogged tables when it starts.
    each_database sql --command "
        SELECT format('%s in the database %I is unlogged and would lose its data; run ALTER %s %1\$s SET LOGGED',
            oid::regclass, current_database(), CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END)
        FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') ORDER BY relkind DESC LIMIT 10"
}

# Other extensions are created in the new image's version, but TimescaleDB keeps its own.
used_modules() {
    connect
    each_database sql --command "SELECT 'extension ' || extname
        || CASE extname WHEN 'timescaledb' THEN ' ' || extversion ELSE '' END FROM pg_extension"
    sql --command "SELECT 'library ' || library FROM pg_settings,
            regexp_split_to_table(setting, ',') AS entry,
            regexp_replace(btrim(entry, ' \"'), '^.*/|\\.so\$', '', 'g') AS library
        WHERE name IN ('shared_preload_libraries', 'session_preload_libraries') AND library <> ''"
}

available_modules() {
    connect
    sql --command "SELECT 'extension ' || name FROM pg_available_extensions
        UNION ALL SELECT 'extension timescaledb ' || version FROM pg_available_extension_versions
            WHERE name = 'timescaledb'
        UNION ALL SELECT 'library ' || left(file, -3) FROM pg_config, pg_ls_dir(setting) AS file
            WHERE name = 'PKGLIBDIR' AND file LIKE '%.so'"
}

# A standby doesn't start with lower limits than the server last ran with. Prints the current value
# of each limit that a restart would lower.
limits_to_keep() {
    sql --command "SELECT name || ' = ' || setting FROM pg_settings AS running
        WHERE name IN ('max_connections', 'max_locks_per_transaction', 'max_prepared_transactions',
                'max_wal_senders', 'max_worker_processes')
            AND setting::numeric > coalesce((SELECT file.setting FROM pg_file_settings AS file
                WHERE lower(file.name) = running.name AND file.sourcefile NOT LIKE '%/${marker##*/}'
                ORDER BY seqno DESC LIMIT 1), boot_val)::numeric"
}

# give_to_server FILE
give_to_server() {
    [ "$EUID" != 0 ] || chown "$(stat -c %u:%g "$PGDATA")" "$1"
    sync "$1" "$PGDATA"
}

# request_read_only OWNER: the limits are in the marker, so they only apply to a read-only start.
request_read_only() {
    local obstacles limits
    local include="include_if_exists '${marker##*/}'" settings=$PGDATA/postgresql.auto.conf
    obstacles=$(find_obstacles)
    [ -z "$obstacles" ] || refuse "$obstacles"
    connect
    limits=$(limits_to_keep)
    printf '# operation %s\n%s\n' "$1" "$limits" > "$marker"
    give_to_server "$marker"
    if [ -n "$limits" ] && [ "$(tail -n 1 "$settings")" != "$include" ]; then
        printf '\n%s\n' "$include" >> "$settings"
        give_to_server "$settings"
    fi
    touch "$PGDATA/standby.signal"
    give_to_server "$PGDATA/standby.signal"
    # This shortens the shutdown, which is killed after the service's grace period.
    sql --command CHECKPOINT
}

# After a crash, a standby may wait forever for its primary before it accepts connections. This does
# the same as `pg_ctl promote`, which root can't run.
promote_if_starting() {
    local server
    [ -e "$PGDATA/standby.signal" ] && [ -e "$PGDATA/postmaster.pid" ] || return 0
    mapfile -t server < "$PGDATA/postmaster.pid"
    [[ ${server[7]:-} == starting* || ${server[7]:-} == standby* ]] || return 0
    touch "$PGDATA/promote"
    kill -USR1 "${server[0]}" || not_ready
}

# Whether the server gets WAL from a primary or an archive. Ours never does, but a user can build a
# standby from files that have the marker. A server that is still starting has only its files to ask.
is_users_standby() {
    local sources
    [ ! -e "$PGDATA/recovery.signal" ] || return 0
    [ -e "$PGDATA/standby.signal" ] || return 1
    sources=$( (connect && sql --command "SELECT current_setting('primary_conninfo')
        || current_setting('restore_command')") 2> /dev/null) ||
        sources=$({
            postgres -C primary_conninfo -D "$PGDATA" || true
            postgres -C restore_command -D "$PGDATA" || true
            grep -E 'primary.conninfo=[^"]|restore.command=[^"]' "$PGDATA/postmaster.opts" || true
        } 2> /dev/null)
    [ -n "$sources" ]
}

# is_owner [OWNER]: whether there is a marker, and it has this owner if one is given.
is_owner() {
    [ -e "$marker" ] && { [ -z "$1" ] || [ "$1" = "$(read_only_owner)" ]; }
}

# Reverts `keep_wal`. The plus sign tells its setting from the user's, also after an ALTER SYSTEM has
# rewritten the file.
release_wal() {
    local ours="^wal_keep_size = '+" settings=$PGDATA/postgresql.auto.conf
    # An operation and the stack's reconciler can both be here, and must not write the same file.
    local new=$settings.$BASHPID
    grep -qs "$ours" "$settings" || return 0
    (umask 077 && sed "/$ours/d" "$settings" > "$new")
    give_to_server "$new"
    mv "$new" "$settings"
    (connect && sql --command 'SELECT pg_reload_conf()') > /dev/null 2>&1 || true
}

# make_writable [OWNER]: connecting can take long, so the owner is checked before each change.
make_writable() {
    local owner=${1:-}
    is_owner "$owner" || return 0
    if is_users_standby; then
        release_wal
        rm -f "$marker"
        return
    fi
    is_owner "$owner" || return 0
    promote_if_starting
    connect
    if [ "$(sql --command 'SELECT pg_is_in_recovery()')" = t ]; then
        is_owner "$owner" || return 0
        [ "$(sql --command 'SELECT pg_promote(true, 45)')" = t ] || not_ready
    fi
    is_owner "$owner" || return 0
    rm -f "$PGDATA/standby.signal"
    release_wal
    sync "$PGDATA"
    rm -f "$marker"
}

# pg_upgrade doesn't keep all of the planner's statistics.
analyze() {
    connect
    each_database run_psql --command 'ANALYZE (SKIP_LOCKED)'
}

# checksums [ROWS]: prints `ROWS CHECKSUM DESCRIPTION` for each object. The checksum is a sum, so the
# order of the rows doesn't matter. A load creates the tables of extensions, and refreshes materialized
# views.
#
# With a number, this only reads the first rows in each table's files. It also leaves out sequences,
# because the WAL has their values up to 32 steps ahead.
checksums() {
    local sum="count(*), coalesce(sum(hashtextextended(content COLLATE \"C\", 0)), 0)"
    connect
    take_over pontoon-compare
    PGOPTIONS+=' -c TimeZone=UTC -c DateStyle=ISO -c IntervalStyle=postgres -c extra_float_digits=3'
    PGOPTIONS+=' -c bytea_output=hex -c lc_monetary=C -c quote_all_identifiers=off'
    if [ -n "${1:-}" ]; then
        PGOPTIONS+=' -c synchronize_seqscans=off -c max_parallel_workers_per_gather=0'
        PGOPTIONS+=' -c enable_seqscan=on -c enable_indexscan=off -c enable_bitmapscan=off'
        # A standby never releases the locks of a transaction that a crash has ended.
        PGOPTIONS+=' -c lock_timeout=60s'
    fi
    export PGCLIENTENCODING=SQL_ASCII PGTZ=UTC PGDATESTYLE=ISO

    sql --field-separator ' ' --command "SELECT $sum, 'role ' || quote_ident(rolname)
        FROM pg_authid, format('%s', (rolsuper, rolcanlogin, rolpassword)) AS content
        WHERE rolname !~ '^pg_' GROUP BY rolname"
    each_database database_checksums "$sum" "${1:-ALL}"
}

database_checksums() {
    sql --field-separator ' ' --set sum="$1" <<< "
        SELECT format('SELECT %s, %L FROM (SELECT ROW(%s)::text AS content FROM ONLY %s LIMIT $2) AS rows',
            :'sum',
            format('%s %I.%s', CASE relkind WHEN 'S' THEN 'sequence' ELSE 'table' END,
                current_database(), oid::regclass),
            (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FROM pg_attribute
                WHERE attrelid = class.oid AND attnum > 0 AND NOT attisdropped
                    AND (relkind <> 'S' OR attname <> 'log_cnt')),
            oid::regclass)
        FROM pg_class AS class
        WHERE (relkind = 'r' OR relkind = 'S' AND '$2' = 'ALL') AND relpersistence <> 't' AND oid >= 16384
            AND relnamespace::regnamespace::text <> 'information_schema'
            AND NOT EXISTS (SELECT FROM pg_depend
                WHERE classid = 'pg_class'::regclass AND objid = class.oid AND deptype = 'e') \\gexec
        SELECT $1, format('the large objects of %I', current_database()) FROM (
            SELECT oid::text AS content FROM pg_largeobject_metadata
            UNION ALL (SELECT (loid, pageno, bytes)::text
                FROM pg_largeobject, btrim(data, '\\x00') AS bytes WHERE bytes <> '' LIMIT $2)
        ) AS pages"
}
