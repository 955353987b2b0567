# shellcheck shell=bash disable=SC2154
# Sizes, databases, indexes and logins.

# Marks the roles that `ensure_login` has created.
mark='Login managed by Pontoon'

data_size() {
    connect
    sql --command 'SELECT sum(pg_database_size(oid)) FROM pg_database WHERE NOT datistemplate'
}

free_bytes() { available_bytes "$PGDATA"; }

# The start time, and the key and ID of the shared memory. A slow server doesn't delay this.
print_instance() { sed -n '3p;7p' "$PGDATA/postmaster.pid"; }

table_count() {
    connect
    PGDATABASE=$database sql --command 'SELECT count(*) FROM pg_stat_user_tables'
}

print_main_database() {
    connect
    printf '%s\n' "$database"
}

# The database `postgres` always exists, so it only counts if it has tables.
other_databases() {
    local is_used=f
    connect
    if [ "$PGDATABASE" = postgres ]; then
        is_used=$(sql --command 'SELECT count(*) > 0 FROM pg_stat_user_tables')
    fi
    sql --set name="$database" --set is_used="$is_used" <<< "SELECT datname FROM pg_database
        WHERE NOT datistemplate AND datname <> :'name' AND (datname <> 'postgres' OR :'is_used')
        ORDER BY 1"
}

# Prints what decides whether the server can have a standby, as JSON.
standby_facts() {
    local rules is_writable=false
    connect
    rules=$(sql --command 'SHOW hba_file')
    if [ -w "$rules" ]; then is_writable=true; fi
    sql --set is_writable="$is_writable" <<< "SELECT json_build_object(
        'version', current_setting('server_version_num')::int / 10000,
        'isInRecovery', pg_is_in_recovery(),
        'hasWritableRules', :is_writable,
        'tablespaces', (SELECT count(*) FROM pg_tablespace WHERE pg_tablespace_location(oid) <> ''),
        'logicalSlots', (SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'),
        'settings', (SELECT json_object_agg(name, setting) FROM pg_settings WHERE name IN ('fsync',
            'full_page_writes', 'synchronous_commit', 'synchronous_standby_names', 'wal_level',
            'max_wal_senders', 'max_replication_slots')),
        'commitOverrides', ARRAY(SELECT json_build_object('role', rolname, 'database', datname,
                'value', lower(split_part(entry, '=', 2)))
            FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS entry
            LEFT JOIN pg_roles ON pg_roles.oid = setrole
            LEFT JOIN pg_database ON pg_database.oid = setdatabase
            WHERE entry LIKE 'synchronous_commit=%'))"
}

# Prints the number of unlogged tables in each database.
unlogged_tables() {
    connect
    each_database sql --command "SELECT count(*) FROM pg_class
        WHERE relpersistence = 'u' AND relkind = 'r'"
}

# Prints `t` while the server's start checks its indexes, and `f` once it accepts connections.
is_checking_indexes() {
    if [ -e "$PGDATA/$collation_output" ] && ! (find_server) 2> /dev/null; then
        echo t
    else
        find_server
        echo f
    fi
}

# Prints `t` if `start.sh` has made the server read-only. Its option is the last one, and leaves the
# check unfinished. The options are those of the previous start until the server accepts connections.
has_failed_rebuild() {
    if grep -qs '"--default-transaction-read-only=on"$' "$PGDATA/postmaster.opts" &&
        ! grep -qs '^checked ' "$PGDATA/$collation_cache"; then
        find_server
        echo t
    else
        echo f
    fi
}

# Prints the databases that have indexes with another sort order. A database without a record gets
# one, so that a later image can tell what has changed.
stale_databases() {
    local query update=''
    connect
    query=$(collation_query "$PGDATA" "$(c_library)")
    if [ "$(sql --command 'SELECT pg_is_in_recovery()')" = f ]; then
        update=", updated AS ($write_record AND is_missing AND NOT has_new_libc)"
    fi
    PGOPTIONS="$PGOPTIONS -c synchronous_commit=local" each_database sql --command \
        "$query $update SELECT quote_ident(current_database()) FROM stale_indexes LIMIT 1"
}

request_rebuild() { touch "$PGDATA/$rebuild_request"; }

# check_login USER ADDRESS. The image trusts the loopback address, so this uses the pod's.
check_login() {
    local password why database
    IFS= read -r password
    find_server
    database=$(setting POSTGRES_DB POSTGRES_USER)
    export PGUSER=$1 PGPASSWORD=$password PGHOST=$2 PGDATABASE=${database:-postgres}
    if why=$(LC_ALL=C run_psql --command 'SELECT' 2>&1); then
        echo accepted
        return
    fi
    case $why in
        *'password authentication failed'* | *'no password supplied'*) echo rejected ;;
        *'not permitted to log in'* | *'role "'*'does not exist'*) echo rejected ;;
        # The server checks these after the password.
        *'database "'*'does not exist'* | *'permission denied for database'*) echo accepted ;;
        *) echo "$why" >&2 && exit 1 ;;
    esac
}

# with_password PASSWORD OPTION...: runs SQL that uses :'password', and keeps it out of the logs.
with_password() {
    local quiet='-c log_statement=none -c log_min_error_statement=panic'
    quiet+=' -c log_min_duration_statement=-1 -c pg_stat_statements.track_utility=off'
    {
        # shellcheck disable=SC2016
        printf '%s\n' '\set password `printf %s "$NEW_PASSWORD"`'
        cat
    } | NEW_PASSWORD=$1 PGOPTIONS="$PGOPTIONS $quiet" sql "${@:2}"
}

# set_password USER
set_password() {
    local password
    IFS= read -r password
    [ -n "$password" ] || refuse "PostgreSQL doesn't allow an empty password"
    connect
    with_password "$password" --set user="$1" <<< "ALTER ROLE :\"user\" PASSWORD :'password'"
}

# Lets the database's owner create popular extensions that would need a superuser. The change is in
# the container's file system, so it lasts until the next restart.
trust_extensions() {
    local directory file
    directory=$(sql --command "SELECT setting FROM pg_config WHERE name = 'SHAREDIR'
        AND current_setting('server_version_num')::int >= 130000")
    for file in "$directory"/extension/{earthdistance,pg_stat_statements,postgis,vector}.control; do
        if [ -w "$file" ] && ! grep -q '^trusted' "$file"; then
            printf '\ntrusted = true\n' >> "$file"
        fi
    done
}

# ensure_login USER keep|replace. In an added database, the superuser gives `app` to its own role.
# An import may have created the user's role, without any rights.
ensure_login() {
    local password owner
    IFS= read -r password
    connect
    trust_extensions
    owner=$(database_owner)
    [ -n "$owner" ] || refuse "the database $database doesn't exist"
    if [ "$database/$owner" = app/postgres ] && [[ $1 == app_[ab] ]]; then
        owner=app
        sql <<< "SELECT 'CREATE ROLE app CREATEDB' WHERE to_regrole('app') IS NULL \\gexec
            ALTER DATABASE app OWNER TO app"
    fi
    # TimescaleDB only runs the jobs of a role with LOGIN. This one still has no password.
    if [ "$database/$owner" = app/app ] && [[ $1 == app_[ab] ]]; then
        sql <<< "SELECT 'ALTER ROLE app LOGIN' FROM pg_authid, pg_available_extensions
            WHERE rolname = 'app' AND NOT rolcanlogin AND rolpassword IS NULL
                AND name = 'timescaledb' \\gexec"
    fi

    with_password "$password" --set user="$1" --set mode="$2" --set owner="$owner" \
        --set mark="$mark" <<< "
        SELECT count(*) = 0 AS is_missing, count(*) FILTER (WHERE rolcanlogin) = 0 AS is_disabled,
                count(*) FILTER (WHERE rolcanlogin OR shobj_description(oid, 'pg_authid') = :'mark') = 0
                    AS is_new
            FROM pg_roles WHERE rolname = :'user' \\gset
        SELECT :'is_disabled' OR :'mode' = 'replace' AS needs_password \\gset
        BEGIN;
        \\if :is_missing
            CREATE ROLE :\"user\";
        \\endif
        \\if :is_new
            GRANT :\"owner\" TO :\"user\";
            ALTER ROLE :\"user\" SET role = :'owner';
            COMMENT ON ROLE :\"user\" IS :'mark';
        \\endif
        \\if :needs_password
            ALTER ROLE :\"user\" LOGIN PASSWORD :'password';
        \\endif
        COMMIT"
}

# disable_login USER
disable_login() {
    connect
    sql --set user="$1" <<< "SELECT format('ALTER ROLE %I NOLOGIN PASSWORD NULL', rolname)
        FROM pg_roles WHERE rolname = :'user' AND rolcanlogin AND rolname <> session_user \\gexec"
}

# end_sessions USER
end_sessions() {
    connect
    sql --set user="$1" > /dev/null <<< "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE usename = :'user' AND pid <> pg_backend_pid()"
}
