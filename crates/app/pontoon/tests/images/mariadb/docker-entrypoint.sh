#!/bin/bash
# Gives the directories to the user mysql, becomes that user, and makes the databases and accounts if there are none.
set -euo pipefail
if [[ $1 == -* ]]; then set -- mariadbd "$@"; fi
if [ "$1" != mariadbd ]; then exec "$@"; fi

data=/var/lib/mysql
for variable in MARIADB_PASSWORD MARIADB_ROOT_PASSWORD; do
    file=${variable}_FILE
    if [ -n "${!file:-}" ]; then
        export "$variable=$(< "${!file}")"
        unset "$file"
    fi
done
if [ "$(id -u)" = 0 ]; then
    find "$data" /run/mysqld ! -user mysql -exec chown mysql: {} +
    exec gosu mysql "$0" "$@"
fi

random() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }

initialise() {
    local server health_password script user=
    if [ -n "${MARIADB_RANDOM_ROOT_PASSWORD:-}" ]; then MARIADB_ROOT_PASSWORD=$(random); fi
    : "${MARIADB_ROOT_PASSWORD:?a new database needs a password}"
    mariadb-install-db --datadir="$data" --auth-root-authentication-method=normal --skip-test-db --cross-bootstrap
    # Until the accounts exist, the server has only its socket.
    "$@" --skip-networking &
    server=$!
    until mariadb --user root --execute 'DO 1' 2> /dev/null; do
        kill -0 "$server"
        sleep 0.2
    done
    health_password=$(random)
    (umask 077 && printf '[mariadb-client]\nuser=healthcheck\npassword=%s\n' "$health_password" > "$data/.my-healthcheck.cnf")
    if [ -n "${MARIADB_USER:-}" ]; then
        user="GRANT ALL ON \`$MARIADB_DATABASE\`.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';"
    fi
    mariadb --user root <<EOF
CREATE USER healthcheck@localhost IDENTIFIED BY '$health_password', healthcheck@'127.0.0.1' IDENTIFIED BY '$health_password';
CREATE DATABASE \`$MARIADB_DATABASE\`;
$user
CREATE USER root@'%' IDENTIFIED BY '$MARIADB_ROOT_PASSWORD';
GRANT ALL ON *.* TO root@'%' WITH GRANT OPTION;
DROP USER IF EXISTS root@'127.0.0.1', root@'::1';
ALTER USER root@localhost IDENTIFIED BY '$MARIADB_ROOT_PASSWORD';
EOF
    shopt -s nullglob
    for script in /docker-entrypoint-initdb.d/*; do
        case $script in
            *.sh) bash "$script" ;;
            *.sql) MYSQL_PWD=$MARIADB_ROOT_PASSWORD mariadb --user root "$MARIADB_DATABASE" < "$script" ;;
        esac
    done
    kill "$server"
    wait "$server"
}

if [ ! -d "$data/mysql" ]; then initialise "$@"; fi
# Only commands that run in the container get the passwords, not the server.
unset MARIADB_PASSWORD MARIADB_ROOT_PASSWORD
exec "$@"
