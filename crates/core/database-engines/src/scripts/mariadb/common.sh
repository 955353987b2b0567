# shellcheck shell=bash disable=SC2034,SC2154
# Connects to the server in the official MariaDB image.
set -o pipefail
# The image of MySQL 5.7 has a bash without this option.
shopt -s inherit_errexit 2> /dev/null || true

client=$(command -v mariadb || echo mysql)
dumper=$(command -v mariadb-dump || echo mysqldump)
system="'mysql', 'sys', 'information_schema', 'performance_schema'"

run_client() { "$client" "${login[@]}" --batch --raw --skip-column-names "$@"; }

# The fixed SQL mode makes `literal` correct.
sql() { run_client --binary-mode --init-command="SET sql_mode = 'NO_BACKSLASH_ESCAPES'" "$@"; }

literal() { printf "'%s'" "${1//\'/\'\'}"; }

identifier() { printf '\140%s\140' "${1//\`/\`\`}"; }

# try_login USER PASSWORD. While the entrypoint creates the database, its temporary server has no
# network.
try_login() {
    export MYSQL_PWD=$2
    login=(--user="$1" --host=localhost --protocol=socket --default-character-set=utf8mb4
        --max-allowed-packet=1G)
    if why=$(sql --execute 'SELECT @@skip_networking' 2>&1); then
        [[ $why == *0 ]] || not_ready
    else
        [[ $why != *'ERROR 20'* ]] || not_ready
        return 1
    fi
}

# With a random root password, only the app's account can log in.
connect() {
    local user why
    if [ -n "$admin_user" ] && try_login "$admin_user" "$admin_password"; then return; fi
    if try_login root "$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD)"; then return; fi
    user=$(setting MARIADB_USER MYSQL_USER)
    if [ -n "$user" ] && try_login "$user" "$(setting MARIADB_PASSWORD MYSQL_PASSWORD)"; then
        return
    fi
    admin_rejected
}

list_databases() {
    sql --execute "SELECT schema_name FROM information_schema.schemata
        WHERE schema_name NOT IN ($system) AND schema_name NOT LIKE '#%' ORDER BY 1"
}

# Sets `database` to the one in the environment, or else to the only one.
find_database() {
    database=$(setting MARIADB_DATABASE MYSQL_DATABASE)
    [ -n "$database" ] || database=$(list_databases)
    if [[ -z $database || $database == *$'\n'* ]]; then
        refuse "set MARIADB_DATABASE on the service to say which database your app uses"
    fi
}
