# shellcheck shell=bash disable=SC2154
# The original's part in an upgrade with pg_upgrade: it sends its programs, its files and its WAL to
# the functions in seed.sh. That needs no login, and no replication slot.

# Indexes are carried over, and only the C library is known to sort and classify text as before.
# Other kinds of indexes, such as PGroonga's, have files that pg_upgrade leaves behind.
index_obstacles() {
    sql --command "SELECT format('the database %I uses ICU or built-in collations', datname)
        FROM pg_database AS db WHERE datname = current_database() AND (
            to_jsonb(db) ->> 'datlocprovider' <> 'c'
            OR EXISTS (SELECT FROM pg_collation WHERE collprovider NOT IN ('c', 'd') AND oid IN (
                SELECT attcollation FROM pg_attribute
                UNION SELECT typcollation FROM pg_type
                UNION SELECT rngcollation FROM pg_range
                UNION SELECT unnest(indcollation::oid[]) FROM pg_index
                UNION SELECT unnest(partcollation::oid[]) FROM pg_partitioned_table
                UNION SELECT refobjid FROM pg_depend
                    WHERE refclassid = 'pg_collation'::regclass AND objid <> 0
                UNION SELECT used[1]::oid FROM pg_index,
                    regexp_matches(concat(indexprs, indpred), 'coll(?:id|Oid) ([0-9]+)', 'g') AS used)))
        UNION ALL SELECT 'TimescaleDB needs its own restore mode' FROM pg_extension
            WHERE extname = 'timescaledb'
        UNION ALL SELECT format('the access method %I may keep its data in other files', amname)
            FROM pg_am WHERE oid >= 16384 AND amname NOT IN ('bloom', 'hnsw', 'ivfflat')
                AND oid IN (SELECT relam FROM pg_class)"
}

check_indexes() {
    local obstacles
    obstacles=$(each_database index_obstacles)
    [ -z "$obstacles" ] || refuse "${obstacles%%$'\n'*}"
}

# libraries PROGRAM: those that it loads, apart from the C library, which the new image has.
libraries() {
    if [ "$(c_library)" = musl ]; then ldd "$1"; else LD_TRACE_LOADED_OBJECTS=1 "$1"; fi |
        awk '$2 == "=>" && $1 !~ /^(ld-|lib(c|m|dl|rt|pthread|resolv)\.)/ { print $3 }'
}

# archive DIRECTORY: writes the files that standard input names. BusyBox has no --files-from.
archive() {
    local paths
    mapfile -t paths
    tar -ch -f - -C "$1" "${paths[@]}"
}

# Writes a line each with the C library, the first superuser and the programs' directory, and then
# an archive of what runs this version.
dump_programs() {
    local directory program files
    connect
    [ "$(sql --command 'SHOW server_version_num')" -ge 130000 ] || refuse "the server is older than version 13"
    check_indexes

    directory=$(sql --command "SELECT setting FROM pg_config WHERE name = 'BINDIR'")
    files=$(
        sql --command "SELECT setting FROM pg_config WHERE name IN ('PKGLIBDIR', 'SHAREDIR')"
        for program in "${old_programs[@]}"; do
            echo "$directory/$program"
            libraries "$directory/$program"
        done
    )
    printf '%s\n' "$(c_library)" "$(sql --command 'SELECT rolname FROM pg_roles WHERE oid = 10')" "$directory"
    # Debian links the sample of the settings and the dictionaries to other directories.
    sort -u <<< "$files" | while read -r program; do
        find -L "$program" -type f ! -path '*/bitcode/*' ! -name 'llvmjit*' ! -name '*.sql'
    done | sed 's|^/||' | archive /
}

# keep_wal OWNER: keeps WAL for the seed, also across the restart into read-only mode. Unlike a slot,
# this can't hold more than its size: a quarter of what the disk has left beside the seed, from 1 to
# 64 GiB, but never over a quarter of what is free. `make_writable` ends it, so it can't be abandoned.
keep_wal() {
    local megabytes
    connect
    megabytes=$(sql --set free="$(available_bytes "$PGDATA")" <<< "SELECT size FROM pg_settings, (
            SELECT (least(:free, 2 ^ 38, greatest(2 ^ 32, :free - sum(pg_database_size(oid)))) / 2 ^ 22)::int
            FROM pg_database) AS wanted (size)
        WHERE name = 'wal_keep_size' AND size > setting::int")
    [ -n "$megabytes" ] || return 0
    echo "# operation $1" > "$marker"
    give_to_server "$marker"
    printf "\nwal_keep_size = '+%sMB'\n" "$megabytes" >> "$PGDATA/postgresql.auto.conf"
    give_to_server "$PGDATA/postgresql.auto.conf"
    sql --command 'SELECT pg_reload_conf()' > /dev/null
}

dump_base() {
    connect
    exec pg_basebackup --no-password --pgdata=- --format=tar --wal-method=fetch --checkpoint=fast \
        --no-estimate-size
}

# Prints the position of a new checkpoint, from which the seed's next replay can start, and a later
# position. The segments up to that are complete and flushed, so the seed gets nothing that a crash
# could take from the original.
new_checkpoint() {
    connect
    sql <<< "CHECKPOINT;
        SELECT checkpoint_lsn FROM pg_control_checkpoint();
        SELECT pg_switch_wal()"
}

# Prints where the WAL of a read-only server ends. The schema may have changed since the first check.
wal_end() {
    [ "$(is_read_only)" = t ] || refuse "the original database still accepts writes"
    connect
    check_indexes
    sql --command 'SELECT pg_last_wal_replay_lsn()'
}

# dump_wal SEGMENT POSITION: writes an archive of the segments from this one to that position.
dump_wal() {
    local names
    connect
    names=$(sql --set first="$1" --set position="$2" <<< "
        SELECT left(:'first', 8) || upper(lpad(to_hex(start >> 32), 8, '0')
            || lpad(to_hex((start & 4294967295) / size), 8, '0'))
        FROM pg_size_bytes(current_setting('wal_segment_size')) AS size, generate_series(
            (('x' || substr(:'first', 9, 8))::bit(32)::bigint << 32)
                + ('x' || right(:'first', 8))::bit(32)::bigint * size,
            (:'position'::pg_lsn - '0/1')::bigint, size) AS start")
    archive "$PGDATA/pg_wal" <<< "$names"
}
