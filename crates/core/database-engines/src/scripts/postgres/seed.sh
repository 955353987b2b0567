# shellcheck shell=bash disable=SC2034,SC2154
# The copy's part in an upgrade with pg_upgrade. The seed is a base backup of the original, which the
# original's own programs keep up to date, and which pg_upgrade then links into a new data directory.
# Both are below the directory of the copy's empty server, whose files `start.sh` replaces in the end.
#
# No process outlives its function, and each function that changes the seed's tables flushes them.

scratch=$PGDATA/pontoon-seed
upgraded=$PGDATA/pontoon-upgraded
# What pg_upgrade needs of the old version, and what checks a base backup.
old_programs=(postgres pg_ctl pg_controldata pg_resetwal pg_verifybackup)

# as_owner FUNCTION ARGUMENT...: PostgreSQL doesn't run as root. The script's input is an empty login.
as_owner() {
    if [ "$EUID" != 0 ]; then
        ("$@")
    else
        "$(command -v gosu || echo su-exec)" "$(stat -c %u:%g "$PGDATA")" \
            bash -c "$BASH_EXECUTION_STRING" "$0" "$@" <<< $'\n'
    fi
}

# extract DIRECTORY: unpacks standard input for the server's user, unless that would fill the disk.
extract() {
    local tar
    mkdir -p "$1"
    TAR_OPTIONS='--blocking-factor=512 --read-full-records' tar -xf - -C "$1" <&0 &
    tar=$!
    watch_space "$1" kill "$tar"
    wait "$tar"
    cat > /dev/null
    [ "$EUID" != 0 ] || chown -hR "$(stat -c %u:%g "$PGDATA")" "$scratch"
}

stop_seed() {
    local file
    for file in "$scratch"/*/postmaster.pid; do kill -QUIT "$(head -n 1 "$file")"; done
}

# use old|new: turns to a directory in the scratch space, and to the programs of its version.
use() {
    unset "${!PG@}"
    export PGDATA=$scratch/$1 PGHOST=$scratch PGPORT=5432 PGDATABASE=template1 TMPDIR=$scratch
    export PGOPTIONS=$options PGUSER
    PGUSER=$(< "$scratch/superuser")
    if [ "$1" = old ]; then PATH=$scratch/bin:$PATH; else PATH=$(< "$scratch/new-bin"):$PATH; fi
    cd "$scratch" || exit
}

# quietly COMMAND...: only shows the end of its output, and only if it fails.
quietly() {
    "$@" > "$scratch/output" 2>&1 || refuse "$1 has failed: $(grep . "$scratch/output" | tail -n 8)"
}

flush() { quietly initdb --sync-only "$PGDATA"; }

# The old programs run with their own libraries. They find their other files by relative paths.
load_programs() {
    local library superuser directory program paths
    IFS= read -r library && IFS= read -r superuser && IFS= read -r directory || exit
    [ "$library" = "$(c_library)" ] ||
        refuse "the new image has another C library, so the indexes must be rebuilt"
    grep -qs "${upgraded##*/}" /.pontoon/postgres || refuse "the node runs an older release of Pontoon"
    [ -e "$PGDATA/$collation_cache" ] || refuse "the entrypoint doesn't run postgres from PATH"
    command -v pg_upgrade > /dev/null || refuse "the new image doesn't have pg_upgrade"
    connect
    empty_server

    mkdir "$scratch" "$scratch/bin"
    printf %s "$superuser" > "$scratch/superuser"
    sql --command "SELECT setting FROM pg_config WHERE name = 'BINDIR'" > "$scratch/new-bin"
    extract "$scratch/root"
    paths=$(find "$scratch/root" -name 'lib*.so.*' | sed 's|/[^/]*$||' | sort -u | tr '\n' :)
    for program in "${old_programs[@]}"; do
        printf '#!/bin/bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "${paths%:}" \
            "$scratch/root$directory/$program" > "$scratch/bin/$program"
        chmod 755 "$scratch/bin/$program"
    done
    quietly as_owner "$scratch/bin/postgres" --version
}

# Replaces an earlier seed.
load_base() {
    rm -rf "$scratch/old" "$scratch/new"
    extract "$scratch/old"
    as_owner prepare_directories
}

# The user's settings are left out, as in a replay.
prepare_directories() {
    local initdb=()
    use old
    quietly pg_verifybackup --no-parse-wal --quiet "$PGDATA"
    chmod 700 "$PGDATA"
    rm -f "$PGDATA"/{postgresql.auto.conf,standby.signal,pg_ident.conf}
    echo 'local all all trust' > "$PGDATA/pg_hba.conf"
    printf '%s\n' "max_locks_per_transaction = $(control 'max_locks_per_xact setting')" \
        "max_prepared_transactions = $(control 'max_prepared_xacts setting')" > "$PGDATA/postgresql.conf"
    initdb+=("--wal-segsize=$(($(control 'Bytes per WAL segment') >> 20))")
    if [ "$(control 'Data page checksum version')" != 0 ]; then
        initdb+=(--data-checksums)
    elif [[ $(initdb --help) == *--no-data-checksums* ]]; then
        initdb+=(--no-data-checksums)
    fi
    flush

    use new
    quietly initdb --username "$PGUSER" --auth trust "${initdb[@]}"
    cat "$scratch/old/postgresql.conf" >> "$PGDATA/postgresql.conf"
}

# Prints the name of the seed's newest WAL segment, or nothing if there is no seed.
newest_segment() {
    [ -d "$scratch/old/pg_wal" ] || return 0
    find "$scratch/old/pg_wal" -maxdepth 1 -name '????????????????????????' | sed 's|.*/||' | sort | tail -n 1
}

load_wal() { extract "$scratch/old/pg_wal"; }

# advance_seed POSITION: replays the WAL up to this checkpoint.
advance_seed() {
    watch_space "$scratch" stop_seed
    as_owner replay_to "$1"
}

replay_to() {
    use old
    work=$(mktemp -d)
    BUFFERS_MB=64 write_settings /nonexistent
    touch "$PGDATA/recovery.signal"
    quietly postgres --config-file="$work/postgresql.conf" --recovery-target-lsn="$1" \
        --recovery-target-action=shutdown
    flush
}

# with_server COMMAND...: runs it while the directory in use has a server that only it can reach.
with_server() {
    quietly pg_ctl start --wait --timeout 600 --options "-c listen_addresses= -c autovacuum=off \
        -c unix_socket_directories=$scratch -c port=$PGPORT -c max_logical_replication_workers=0"
    trap 'pg_ctl stop --mode immediate > /dev/null' EXIT
    # shellcheck disable=SC2329
    connect() { :; }
    "$@"
    quietly pg_ctl stop --wait --timeout 600 --mode fast
    trap - EXIT
}

# seed_checksums old|new [ROWS]
seed_checksums() {
    watch_space "$scratch" stop_seed
    as_owner checksums_of "$@"
}

checksums_of() {
    use "$1"
    with_server checksums "${2:-}"
}

# Replays all WAL, prints where it has ended, and runs pg_upgrade, which also flushes the files.
convert_seed() {
    watch_space "$scratch" stop_seed
    as_owner replay_all
    as_owner link_files
}

# pg_upgrade refuses a server that is in recovery. The WAL is in its usual place, not in an archive.
replay_all() {
    use old
    BUFFERS_MB=64 replay /nonexistent
}

# A dump would also have given each extension the new image's version.
link_files() {
    use new
    rm -f update_extensions.sql
    PGOPTIONS='' pg_upgrade --link --jobs 4 --username "$PGUSER" --socketdir "$scratch" \
        --old-bindir "$scratch/bin" --old-datadir "$scratch/old" \
        --new-bindir "$(< "$scratch/new-bin")" --new-datadir "$PGDATA" > output 2>&1 ||
        refuse "pg_upgrade has failed: $(grep -hs -m 1 ERROR: "$PGDATA"/pg_upgrade_output.d/*/log/*server.log ||
            grep -v ' ok$' output | grep . | tail -n 8)"
    [ ! -e update_extensions.sql ] || with_server quietly run_psql --file update_extensions.sql
}

# Leaves the converted data to the next start, which keeps the copy's settings. No server starts while
# recovery.conf exists, so a start without `start.sh` fails instead of serving the empty database.
install_seed() {
    rm -f "$scratch"/new/{*.conf,PG_VERSION,postmaster.opts}
    touch "$PGDATA/recovery.conf"
    give_to_server "$PGDATA/recovery.conf"
    sync "$scratch/new"
    mv "$scratch/new" "$upgraded"
    rm -rf "$scratch"
    sync "$PGDATA"
}

# A start must find all of the converted data, or none.
discard_seed() {
    rm -rf "$scratch" "$PGDATA/recovery.conf"
    [ -d "$upgraded" ] || return 0
    mv "$upgraded" "$scratch"
    sync "$PGDATA"
    rm -rf "$scratch"
}
