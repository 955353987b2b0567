# shellcheck shell=sh disable=SC2154
# Sizes and logins.

# Apps can use all keys and channels, but can't reconfigure the server.
rules='allkeys allchannels +@all -acl -config -debug -failover -module -monitor -psync -replicaof'
rules="$rules -shutdown -slaveof -sync"

data_size() {
    connect
    info used_memory
}

free_bytes() {
    connect
    available_bytes "$("$cli" config get dir | sed 1d)"
}

table_count() {
    connect
    "$cli" info keyspace | awk -F '[=,]' '/:keys=/ { keys += $2 } END { print keys + 0 }'
}

# An export has all numbered databases.
print_main_database() { :; }
other_databases() { :; }

# check_login USER ADDRESS
check_login() {
    IFS= read -r password
    unset VALKEYCLI_AUTH
    case $(REDISCLI_AUTH=$password "$cli" -h "$2" --user "${1:-default}" ping 2>&1) in
        PONG) echo accepted ;;
        *WRONGPASS* | *NOAUTH* | *'AUTH failed'*) echo rejected ;;
        *) not_ready ;;
    esac
}

# Without an ACL file, a restart would lose the change.
connect_to_edit() {
    connect
    if [ -z "$("$cli" config get aclfile | sed 1d)" ]; then
        refuse "this server has no aclfile, so its accounts only come from its own settings"
    fi
}

read_password_hash() {
    IFS= read -r password
    hash=$(printf %s "$password" | sha256sum)
    hash=#${hash%% *}
}

# set_password USER
set_password() {
    read_password_hash
    connect_to_edit
    "$cli" acl users | grep -Fxq -- "${1:-default}" || refuse "the database has no user $1"
    must acl setuser "${1:-default}" resetpass "$hash"
    must acl save
}

# ensure_login USER keep|replace
ensure_login() {
    read_password_hash
    connect_to_edit
    if [ "$2" = replace ] || ! enabled_logins | grep -Fxq -- "$1"; then
        # shellcheck disable=SC2086
        must acl setuser "$1" on resetpass "$hash" $rules
    fi
    must acl save
}

# Accounts have no comments, so the rules identify ours.
enabled_logins() { "$cli" acl list | awk '$3 == "on" && / -acl/ && / -slaveof/ { print $2 }'; }

# disable_login USER
disable_login() {
    connect_to_edit
    if "$cli" acl users | grep -Fxq -- "$1"; then must acl setuser "$1" off resetpass; fi
    must acl save
}

# end_sessions USER
end_sessions() {
    connect
    "$cli" client kill user "$1" > /dev/null
}

# Each server defines its own default user. Without an ACL file, that goes for all users.
dump_accounts() {
    connect
    if [ -n "$("$cli" config get aclfile | sed 1d)" ]; then
        "$cli" acl list | sed '/^user default /d'
    fi
}

load_accounts() {
    connect
    set -f
    while read -r _ user user_rules; do
        # shellcheck disable=SC2086
        must acl setuser "$user" reset $user_rules < /dev/null
        must acl save < /dev/null
    done
}
