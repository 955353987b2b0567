# shellcheck shell=bash disable=SC2154
# Sizes, databases and logins.

# The logins that `ensure_login` has created have this role, which has no privileges.
mark=pontoon_login

data_size() {
    connect
    sql --execute "SELECT COALESCE(SUM(data_length + index_length), 0)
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
    local password why
    IFS= read -r password
    if [ "$1" = root ]; then
        if try_login root "$password"; then why=; fi
    elif why=$(MYSQL_PWD=$password "$client" --user="$1" --host="$2" --execute 'DO 1' 2>&1); then
        why=
    fi
    case $why in
        '') echo accepted ;;
        *'ERROR 1045'* | *'ERROR 1130'* | *'ERROR 1698'* | *'ERROR 4151'*) echo rejected ;;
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
    if ! hosts=$(sql --execute "SELECT host FROM mysql.user
        WHERE user = $(literal "$1")" 2> /dev/null); then
        [ "${login[0]}" = "--user=$1" ] || admin_rejected
        secret_sql <<< "SET PASSWORD = PASSWORD($(literal "$password"))"
        return
    fi
    [ -n "$hosts" ] || refuse "the database has no user $1"
    while IFS= read -r host; do
        echo "SET PASSWORD FOR $(literal "$1")@$(literal "$host") = PASSWORD($(literal "$password"));"
    done <<< "$hosts" | secret_sql
}

# The condition for an account in mysql.global_priv that can log in.
enabled="COALESCE(JSON_EXTRACT(priv, '\$.account_locked'), 'false') = 'false'"

# ensure_login USER keep|replace. The account stays locked until it is complete.
ensure_login() {
    local password account pattern count
    IFS= read -r password
    connect
    find_database
    account="$(literal "$1")@'%'"
    count=$(sql --execute "SELECT COUNT(*) FROM mysql.global_priv
        WHERE user = $(literal "$1") AND host = '%' AND $enabled")
    if [ "$count" != 0 ] && [ "$2" = keep ]; then return; fi

    # In a grant, these characters are wildcards.
    pattern=${database//_/\\_}
    pattern=$(identifier "${pattern//%/\\%}")
    if [[ $1 == app_[ab] ]]; then
        # Imported views and routines run as this account.
        sql --execute "CREATE USER IF NOT EXISTS app@'%' ACCOUNT LOCK; GRANT ALL ON $pattern.* TO app@'%'"
    fi
    secret_sql <<< "CREATE ROLE IF NOT EXISTS $mark;
        CREATE USER IF NOT EXISTS $account ACCOUNT LOCK;
        GRANT $mark TO $account;
        GRANT ALL ON $pattern.* TO $account;
        ALTER USER $account IDENTIFIED BY $(literal "$password") ACCOUNT UNLOCK"
    if [ "$database" = app ] && [[ $1 == app_[ab] ]]; then
        # Rails creates further databases, such as app_cache.
        sql --execute "GRANT ALL ON $(identifier 'app\_%').* TO $account"
    fi
}

list_logins() {
    connect
    sql --execute "SELECT user FROM mysql.global_priv JOIN mysql.roles_mapping USING (user, host)
        WHERE role = '$mark' AND admin_option = 'N' AND $enabled ORDER BY 1"
}

# disable_login USER. The account remains, because views and triggers run as their creator.
disable_login() {
    connect
    sql --execute "ALTER USER IF EXISTS $(literal "$1")@'%' ACCOUNT LOCK"
}

# end_sessions USER
end_sessions() {
    connect
    sql --execute "KILL CONNECTION USER $(literal "$1")"
}

# The password of the health check's account is in a file on each volume. Without root, the copy
# keeps the accounts from its environment.
dump_accounts() {
    connect
    [ "${login[0]}" = --user=root ] || return 0
    "$dumper" "${login[@]}" --no-create-info --replace --skip-lock-tables --skip-add-locks \
        --skip-disable-keys --where="user NOT IN ('healthcheck', 'mariadb.sys')" \
        mysql global_priv db tables_priv columns_priv procs_priv roles_mapping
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
