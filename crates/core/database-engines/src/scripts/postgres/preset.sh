# shellcheck shell=bash
# The preset for the official image of PostgreSQL. ../preset.sh calls these functions.

sql() { psql --no-psqlrc --no-password -qAt --set ON_ERROR_STOP=1 --dbname template1 "$@"; }

connect() {
    local server
    if [ ! -e "$PGDATA/postmaster.pid" ]; then
        echo "found no running server with the data in $PGDATA" >&2
        return 1
    fi

    # Lines 4 to 6 have the port, the directory of the socket, and the first address.
    mapfile -t server < "$PGDATA/postmaster.pid" || return
    PGUSER=$(setting POSTGRES_USER)
    PGPASSWORD=$(setting POSTGRES_PASSWORD PGPASSWORD)
    export PGUSER=${PGUSER:-postgres} PGPASSWORD PGPORT=${server[3]:-} PGHOST=${server[4]:-}
    unset PGHOSTADDR PGSERVICE
    [ -n "${server[5]:-}" ] && sql --command 'SELECT 1' > /dev/null
}

data_directory() { sql --command 'SHOW data_directory'; }

find_obstacles() {
    [ ! -L "$PGDATA/pg_wal" ] || echo "the log is outside of the data directory"
    sql --command "
        SELECT 'the server is a standby' WHERE pg_is_in_recovery()
        UNION ALL SELECT format('the tablespace %s is outside of the data directory', spcname)
            FROM pg_tablespace WHERE spcname !~ '^pg_'
        UNION ALL SELECT format('the database %s allows no connections', datname)
            FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'"
}

# other_files VOLUME DATA
other_files() {
    local name logs own=(-name lost+found)
    logs=$(sql --command 'SHOW log_directory')
    for name in base global PG_VERSION 'postmaster.*' current_logfiles core 'core.[0-9]*' \
        pg_{commit_ts,dynshmem,log,logical,multixact,notify,replslot,serial,snapshots,stat} \
        pg_{stat_tmp,subtrans,tblspc,twophase,wal,xact} 'autoprewarm.*' "${logs#"$2"/}"; do
        own+=(-o -path "$2/$name")
    done
    find "$1" -mindepth 1 \( "${own[@]}" \) -prune -o -print0
}

dump() { exec pg_dumpall --no-password --clean --if-exists; }
