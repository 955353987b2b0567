#!/bin/bash
# Gives the directories to the user postgres, becomes that user, and makes a database cluster if there is none.
set -euo pipefail
if [[ $1 == -* ]]; then set -- postgres "$@"; fi
if [ "$1" != postgres ]; then exec "$@"; fi

if [ -n "${POSTGRES_PASSWORD_FILE:-}" ]; then
    POSTGRES_PASSWORD=$(< "$POSTGRES_PASSWORD_FILE")
    export POSTGRES_PASSWORD
    unset POSTGRES_PASSWORD_FILE
fi
mkdir -p "$PGDATA" /var/run/postgresql
# A user who does not own them goes on, and PostgreSQL judges.
chmod 700 "$PGDATA" || true
chmod 3775 /var/run/postgresql || true
if [ "$(id -u)" = 0 ]; then
    find "$PGDATA" /var/run/postgresql ! -user postgres -exec chown postgres {} +
    exec gosu postgres "$0" "$@"
fi

# initialise OPTION...: takes the server's options.
initialise() {
    local script
    local -x PGUSER=${POSTGRES_USER:-postgres}
    local -x PGDATABASE=${POSTGRES_DB:-$PGUSER}
    : "${POSTGRES_PASSWORD:?a new database needs a password}"
    # The path of this pipe is below /dev/fd, which a container must have.
    initdb --username "$PGUSER" --pwfile <(echo "$POSTGRES_PASSWORD")
    echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
    # Until the scripts have run, the server has only its socket.
    pg_ctl --wait --options "${*@Q} -c listen_addresses=''" start
    if [ "$PGDATABASE" != postgres ]; then
        psql --set ON_ERROR_STOP=1 --set name="$PGDATABASE" postgres <<< 'CREATE DATABASE :"name"'
    fi
    shopt -s nullglob
    for script in /docker-entrypoint-initdb.d/*; do
        case $script in
            *.sh) bash "$script" ;;
            *.sql) psql --set ON_ERROR_STOP=1 --file "$script" ;;
        esac
    done
    pg_ctl --wait --mode fast stop
}

if [ ! -s "$PGDATA/PG_VERSION" ]; then
    # From version 18, the data is in a directory for each version, and older data is an error.
    if [ "$PGDATA" = "/var/lib/postgresql/$PG_MAJOR/docker" ]; then
        for old in /var/lib/postgresql{,/data,/*/docker}; do
            if [ -s "$old/PG_VERSION" ]; then echo "Error: there is older data in $old" >&2 && exit 1; fi
        done
    fi
    initialise "${@:2}"
fi
exec "$@"
