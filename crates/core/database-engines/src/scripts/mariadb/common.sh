# shellcheck shell=bash disable=SC2034,SC2154
# Connects to the server in the official image of MariaDB or MySQL.
set -o pipefail
# The image of MySQL 5.7 has a bash without this option.
shopt -s inherit_errexit 2> /dev/null || true

client=$(command -v mariadb || echo mysql)
dumper=$(command -v mariadb-dump || echo mysqldump)
system="'mysql', 'sys', 'information_schema', 'performance_schema'"

# image_setting NAME. MariaDB's image reads both variables, and MySQL's only its own.
image_setting() {
    if [[ $0 == mysql && $client == mysql ]]; then
        setting "MYSQL_$1"
    else
        setting "MARIADB_$1" "MYSQL_$1"
    fi
}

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
    if why=$(sql --execute 'SELECT @@version, @@skip_networking' 2>&1); then
        [[ $why == *0 ]] || not_ready
        version=${why##*$'\n'}
    else
        [[ $why != *'ERROR 20'* ]] || not_ready
        return 1
    fi
}

# Only after a login. A dump label doesn't tell which server this is, and MariaDB can be set to
# report any version.
is_mysql() { [[ $client == mysql && $version != *MariaDB* ]]; }

# With a random root password, only the app's account can log in.
connect() {
    local user why
    if [ -n "$admin_user" ] && try_login "$admin_user" "$admin_password"; then return; fi
    if try_login root "$(image_setting ROOT_PASSWORD)"; then return; fi
    user=$(image_setting USER)
    if [ -n "$user" ] && try_login "$user" "$(image_setting PASSWORD)"; then
        return
    fi
    admin_rejected
}

# kill_sessions CONDITION. A session may end by itself meanwhile.
kill_sessions() {
    sql --execute "SELECT CONCAT('KILL ', id, ';') FROM information_schema.processlist WHERE $1" |
        { sql --force 2> /dev/null || true; }
}

list_databases() {
    sql --execute "SELECT schema_name FROM information_schema.schemata
        WHERE schema_name NOT IN ($system) AND schema_name NOT LIKE '#%' ORDER BY 1"
}

# Sets `database` to the one in the environment, or else to the only one.
find_database() {
    database=$(image_setting DATABASE)
    [ -n "$database" ] || database=$(list_databases)
    if [[ -z $database || $database == *$'\n'* ]]; then
        refuse "set ${0^^}_DATABASE on the service to say which database your app uses"
    fi
}
