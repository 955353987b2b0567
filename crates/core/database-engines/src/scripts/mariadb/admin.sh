# shellcheck shell=bash disable=SC2154
# Sizes, databases and logins.

data_size() {
    connect
    # MySQL would otherwise cache the sizes for a day.
    sql --execute "/*!80003 SET information_schema_stats_expiry = 0 */;
        SELECT COALESCE(SUM(data_length + index_length), 0)
        FROM information_schema.tables WHERE table_schema NOT IN ($system)"
}

free_bytes() {
    connect
    available_bytes "$(sql --execute 'SELECT @@datadir')"
}

table_count() {
    connect
    find_database
    sql --execute "SELECT COUNT(*) FROM information_schema.tables
        WHERE table_schema = $(literal "$database")"
}

print_main_database() {
    connect
    find_database
    printf '%s\n' "$database"
}

other_databases() {
    connect
    find_database
    list_databases | { grep -Fxv -- "$database" || true; }
}

# check_login USER ADDRESS. Root may only have an account for the socket.
check_login() {
    local password why options=(--user="$1" --host="$2")
    IFS= read -r password
    # Without TLS, MySQL's default authentication needs the server's key.
    if [[ $("$client" --help) == *get-server-public-key* ]]; then
        options+=(--get-server-public-key)
    fi
    if [ "$1" = root ]; then
        if try_login root "$password"; then why=; fi
    elif why=$(MYSQL_PWD=$password "$client" "${options[@]}" --execute 'DO 1' 2>&1); then
        why=
    fi
    case $why in
        '') echo accepted ;;
        *'ERROR 1045'* | *'ERROR 1130'* | *'ERROR 1698'*) echo rejected ;;
        *'ERROR 3118'* | *'ERROR 3955'* | *'ERROR 4151'*) echo rejected ;;
        *'ERROR 2002'* | *'ERROR 2003'*) not_ready ;;
        *) echo "$why" >&2 && exit 1 ;;
    esac
}

# Runs SQL that contains a password. The client would repeat a failed statement in its error.
secret_sql() { sql 2>&1 | { grep '^ERROR' >&2 || true; }; }

# set_password USER: for each of the user's hosts. Without privileges, users can change their own.
set_password() {
    local password hosts host
    IFS= read -r password
    connect
    password=$(literal "$password")
    # MySQL 8 has removed this function.
    if ! is_mysql || [[ $version == 5.* ]]; then password="PASSWORD($password)"; fi
    if ! hosts=$(sql --execute "SELECT host FROM mysql.user
        WHERE user = $(literal "$1")" 2> /dev/null); then
        [ "${login[0]}" = "--user=$1" ] || admin_rejected
        secret_sql <<< "SET PASSWORD = $password"
        return
    fi
    [ -n "$hosts" ] || refuse "the database has no user $1"
    while IFS= read -r host; do
        echo "SET PASSWORD FOR $(literal "$1")@$(literal "$host") = $password;"
    done <<< "$hosts" | secret_sql
}

# count_enabled USER: 1 if the account exists and isn't locked.
count_enabled() {
    local enabled="global_priv WHERE COALESCE(JSON_EXTRACT(priv, '\$.account_locked'), 'false') = 'false'"
    if is_mysql; then enabled="user WHERE account_locked = 'N'"; fi
    sql --execute "SELECT COUNT(*) FROM mysql.$enabled AND user = $(literal "$1") AND host = '%'"
}

# ensure_login USER keep|replace. The account stays locked until it is complete.
ensure_login() {
    local password account pattern count
    IFS= read -r password
    connect
    find_database
    account="$(literal "$1")@'%'"
    count=$(count_enabled "$1")
    if [ "$count" != 0 ] && [ "$2" = keep ]; then return; fi

    # In a grant, these characters are wildcards.
    pattern=${database//_/\\_}
    pattern=$(identifier "${pattern//%/\\%}")
    if [[ $1 == app_[ab] ]]; then
        # Imported views and routines run as this account.
        sql --execute "CREATE USER IF NOT EXISTS app@'%' ACCOUNT LOCK; GRANT ALL ON $pattern.* TO app@'%'"
    fi
    secret_sql <<< "CREATE USER IF NOT EXISTS $account ACCOUNT LOCK;
        GRANT ALL ON $pattern.* TO $account;
        ALTER USER $account IDENTIFIED BY $(literal "$password") ACCOUNT UNLOCK"
    if [ "$database" = app ] && [[ $1 == app_[ab] ]]; then
        # Rails creates further databases, such as app_cache.
        sql --execute "GRANT ALL ON $(identifier 'app\_%').* TO $account"
    fi
}

# disable_login USER. The account remains, because views and triggers run as their creator.
disable_login() {
    connect
    sql --execute "ALTER USER IF EXISTS $(literal "$1")@'%' ACCOUNT LOCK"
}

# end_sessions USER
end_sessions() {
    connect
    kill_sessions "user = $(literal "$1")"
}

# Without root, the copy keeps the accounts from its environment.
dump_accounts() {
    local options tables=(db tables_priv columns_priv procs_priv)
    connect
    [ "${login[0]}" = --user=root ] || return 0
    if is_mysql; then
        options=(--set-gtid-purged=OFF --no-tablespaces --skip-triggers)
        tables+=(user proxies_priv)
        [[ $version == 5.* ]] || tables+=(global_grants role_edges default_roles password_history)
    else
        # The password of the health check's account is in a file on each volume.
        options=(--where="user NOT IN ('healthcheck', 'mariadb.sys')")
        tables+=(global_priv roles_mapping)
    fi
    "$dumper" "${login[@]}" --no-create-info --replace --skip-lock-tables --skip-add-locks \
        --skip-disable-keys "${options[@]}" mysql "${tables[@]}"
    echo 'FLUSH PRIVILEGES;'
}

load_accounts() {
    connect
    { echo 'USE mysql;' && cat; } | if [ "${login[0]}" = --user=root ]; then
        run_client --binary-mode 2>&1 | { grep '^ERROR' >&2 || true; }
    else
        cat > /dev/null
    fi
}
