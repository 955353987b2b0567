# shellcheck shell=bash disable=SC2034,SC2154
# Connects to the server in the official PostgreSQL image.
set -o pipefail
shopt -s inherit_errexit

# Settings of a role or a database must not limit these tools.
options='-c statement_timeout=0 -c lock_timeout=0 -c default_transaction_read_only=off'
options+=' -c idle_in_transaction_session_timeout=0 -c client_min_messages=error -c role=none'

run_psql() { psql --no-psqlrc --no-password -qAt --set ON_ERROR_STOP=1 "$@"; }

# The owner of a database must not be able to replace the functions that a superuser calls.
sql() { PGOPTIONS="$PGOPTIONS -c search_path=pg_catalog" run_psql --set VERBOSITY=terse "$@"; }

# Sets the port and the socket. While the entrypoint creates the database, its temporary server has
# no address.
find_server() {
    local server
    [ -e "$PGDATA/postmaster.pid" ] || not_ready
    mapfile -t server < "$PGDATA/postmaster.pid"
    [ -n "${server[5]:-}" ] || not_ready
    export PGPORT=${server[3]} PGHOST=${server[4]:-localhost} PGCONNECT_TIMEOUT=10
    unset PGHOSTADDR PGSERVICE
    pg_isready --quiet --username postgres --dbname template1 || not_ready
}

# try_login USER PASSWORD
try_login() {
    export PGUSER=$1 PGPASSWORD=$2 PGDATABASE
    for PGDATABASE in postgres template1; do
        if why=$(sql --command 'SELECT' 2>&1); then return; fi
    done
    return 1
}

# Logs in as the superuser, and sets `database` to the main database.
connect() {
    local user password why
    find_server
    export PGOPTIONS=$options PGAPPNAME=pontoon
    user=$(setting POSTGRES_USER)
    user=${user:-postgres}
    password=$(setting POSTGRES_PASSWORD PGPASSWORD)
    database=$(setting POSTGRES_DB)
    database=${database:-$user}

    if [ -n "$admin_user" ] && try_login "$admin_user" "$admin_password"; then return; fi
    if try_login "$user" "$password"; then return; fi
    [[ $why != *password* ]] || admin_rejected
    echo "$why" >&2
    exit 1
}

database_owner() {
    sql --set name="$database" <<< "SELECT pg_get_userbyid(datdba) FROM pg_database
        WHERE datname = :'name'"
}

# Ends the sessions of an interrupted run, and marks those of this run.
take_over() {
    sql --set name="$1" > /dev/null <<< "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE application_name = :'name'"
    PGAPPNAME=$1
}

stop_load() { PGAPPNAME=pontoon take_over pontoon-load; }

# each_database COMMAND...: the names are in hex, because they can contain any character.
each_database() {
    local names name
    names=$(sql --command "SELECT regexp_replace(encode(textsend(datname), 'hex'), '(..)', '\\\\x\\1', 'g')
        FROM pg_database WHERE datallowconn AND datname <> 'template0'")
    for name in $names; do
        printf -v name %b "$name"
        PGDATABASE=$name "$@"
    done
}
