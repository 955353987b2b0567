# shellcheck shell=bash
# The driver's commands. The first argument names a function. Errors go to standard output, and the
# last line has the exit status. INSTANCE is the postmaster's id and start time, so that a late
# command can't act on a restarted server.
exec 2>&1
set -euo pipefail
shopt -s nullglob

# Root may lack the capabilities to signal the server, and must not own its files.
if [ "$EUID" = 0 ] && [ "$1" != base_backup ] && [ -d "$PGDATA" ] && [ ! -O "$PGDATA" ]; then
    if switch=$(command -v gosu || command -v su-exec); then
        exec "$switch" "$(stat -c %u:%g "$PGDATA")" bash -c "$BASH_EXECUTION_STRING" "$0" "$@"
    fi
fi
trap 'printf "\npontoon-exit %s\n" "$?"' EXIT
export LC_ALL=C
unset PGHOSTADDR PGSERVICE PGOPTIONS PGSSLMODE PGCHANNELBINDING PGREQUIREAUTH PGTARGETSESSIONATTRS

fail() {
    echo "$*"
    exit 1
}

# read_process PID: sets `process` to its state, and `fields` to what follows the name there.
read_process() {
    read -r process 2> /dev/null < "/proc/$1/stat" || return 1
    read -ra fields <<< "${process##*) }"
}

# Sets `server` to the lines of postmaster.pid. A leftover file may name the entrypoint's shell.
find_server() {
    local program
    mapfile -t server 2> /dev/null < "$PGDATA/postmaster.pid" && [ "${#server[@]}" -ge 8 ] || return 1
    read -rd '' program 2> /dev/null < "/proc/${server[0]}/cmdline" || return 1
    [ "${program##*/}" = postgres ] && read_process "${server[0]}"
}

is_running() { find_server && [ "${server[0]} ${fields[19]}" = "$1" ]; }

expect() { is_running "$1" || fail "the server has restarted"; }

# find_child NAME: sets `child` to its id, `title`, and `fields`.
find_child() {
    local path
    for path in /proc/[0-9]*; do
        child=${path##*/}
        if read_process "$child" && [ "${fields[1]}" = "${server[0]}" ]; then
            read -rd '' title 2> /dev/null < "$path/cmdline" || continue
            [[ ! $title =~ ^postgres:\ ([^:]*:\ )?$1(\ |$) ]] || return 0
        fi
    done
    return 1
}

# Prints nothing unless the server runs.
inspect() {
    local line
    find_server || return 0
    echo "process $process"
    echo "boot $(< /proc/sys/kernel/random/boot_id)"
    echo "status ${server[7]}"
    if read -r line 2> /dev/null < "$PGDATA/pontoon-term"; then echo "term $line"; fi
    [[ ${server[7]} == starting* ]] || return 0
    if find_child startup; then echo "startup ${fields[0]}"; fi
    if find_child walreceiver; then echo "receiver $title"; fi
    sed 's/^/setting /' "$PGDATA/postgresql.auto.conf" 2> /dev/null || true
}

# variable NAME: its value, or the content of NAME_FILE.
variable() {
    local file=$1_FILE
    if [ -n "${!1:-}" ]; then echo "${!1}"; elif [ -r "${!file:-}" ]; then cat "${!file}"; fi
}

# Nothing that is set for a role or a database may limit the session, or put it in the log.
log_in() {
    local setting user password
    user=$(variable POSTGRES_USER)
    password=$(variable POSTGRES_PASSWORD)
    export PGUSER=${user:-postgres} PGPASSWORD=${password:-${PGPASSWORD:-}} PGOPTIONS=''
    export PGPORT=${server[3]} PGHOST=${server[4]:-localhost} PGAPPNAME=pontoon-pair PGCLIENTENCODING=SQL_ASCII
    for setting in search_path=pg_catalog role=none statement_timeout=0 lock_timeout=0 jit=off \
        default_transaction_read_only=off default_transaction_isolation='read\ committed' \
        standard_conforming_strings=on client_min_messages=error password_encryption=scram-sha-256 \
        log_statement=none log_duration=off log_min_duration_statement=-1 log_min_error_statement=panic \
        pg_stat_statements.track=none; do
        PGOPTIONS+=" -c $setting"
    done
}

psql=(psql --no-psqlrc --no-password -qAt --set ON_ERROR_STOP=1 --set VERBOSITY=terse)

# session INSTANCE: becomes psql. A session in template1 would block CREATE DATABASE, so that is last.
session() {
    local main
    expect "$1"
    log_in
    main=$(variable POSTGRES_DB)
    # psql exits with 2 both if it can't connect and if it loses the connection, so this asks first.
    for PGDATABASE in postgres "${main:-$PGUSER}" template1; do
        export PGDATABASE
        if why=$("${psql[@]}" --command '' 2>&1); then exec "${psql[@]}"; fi
    done
    fail "$why"
}

# find_unlogged INSTANCE NAME...: the names have escapes, because they can contain any character.
find_unlogged() {
    local name
    expect "$1"
    log_in
    for name in "${@:2}"; do
        printf -v name %b "$name"
        PGDATABASE=$name "${psql[@]}" --command "SELECT 'unlogged' FROM pg_class
            WHERE relpersistence = 'u' LIMIT 1" || true
    done
}

set_term() {
    expect "$1"
    replace_file "$PGDATA/pontoon-term" "$2"
}

# configure INSTANCE PATTERN LINE...: in place of ALTER SYSTEM, while the server refuses connections.
configure() {
    local text settings=$PGDATA/postgresql.auto.conf
    expect "$1"
    text=$([ ! -e "$settings" ] || sed -E "/$2/d" "$settings"; printf '%s\n' "${@:3}")
    replace_file "$settings" "$text"
    kill -HUP "${server[0]}"
}

# This does the same as `pg_ctl promote`.
promote() {
    expect "$1"
    : > "$PGDATA/promote"
    kill -USR1 "${server[0]}"
}

# Saves ENTRY on the tmpfs beside the wrapper, and prints the file's path.
save_password() {
    local file
    file=$(command -v postgres)
    file=${file%/*}/tls/pair.passfile
    replace_file "$file" "$ENTRY"
    echo "$file"
}

# A stopped process can't act on the request to exit.
end_receiver() {
    expect "$1"
    if find_child walreceiver; then kill -TERM "$child" && kill -CONT "$child" || true; fi
}

# resume INSTANCE PID...
resume() {
    expect "$1"
    kill -CONT "${@:2}" || true
}

# stop INSTANCE SIGNAL SECONDS: prints `running` if the server outlasts the time.
stop() {
    local round
    is_running "$1" || return 0
    kill "-$2" "${server[0]}" && kill -CONT "${server[0]}" || true
    for ((round = 0; round < $3 * 20; round++)); do
        sleep 0.05
        is_running "$1" || return 0
    done
    echo running
}

# Prints one word for each property of the files that rules out a standby.
check_files() {
    local program wrapper
    expect "$1"
    read -rd '' program < "/proc/${server[0]}/cmdline"
    wrapper=$(command -v postgres)
    [ "$program" = postgres ] && [ "${wrapper##*/.}" = pontoon/postgres ] || echo wrapper
    [ "${server[1]}" -ef "$PGDATA" ] && [ ! -L "$PGDATA/pg_wal" ] || echo layout
    [ "$2" -ef "$PGDATA/pg_hba.conf" ] && [ ! -L "$2" ] && [ -w "$2" ] &&
        [[ $(< /proc/self/mounts) != *" ${PGDATA%/}/pg_hba.conf "* ]] || echo access
}

# grant_access INSTANCE: PEM is the certificate for a server that has none.
grant_access() {
    local rest
    expect "$1"
    [ -z "${PEM:-}" ] || replace_file "$PGDATA/pontoon-pair.pem" "$PEM"
    rest=$(sed '/# pontoon-pair$/d' "$PGDATA/pg_hba.conf")
    replace_file "$PGDATA/pg_hba.conf" "$(printf '%s # pontoon-pair\n' \
        'hostssl replication pontoon_replication all scram-sha-256' \
        'host all,replication pontoon_replication all reject')"$'\n'"$rest"
}

leave_pair() {
    expect "$1"
    remove_access
    kill -HUP "${server[0]}"
    rm -f "$PGDATA/pontoon-term"
    sync "$PGDATA"
}

list_wal() {
    local path histories=("$PGDATA"/pg_wal/*.history)
    pg_controldata "$PGDATA"
    for path in "$PGDATA"/pg_wal/*; do echo "file: ${path##*/}"; done
    [ "${#histories[@]}" = 0 ] || sed 's/^/fork: /' "${histories[-1]}"
}

# last_records TIMELINE START END: pg_waldump fails where the WAL ends.
last_records() {
    pg_waldump --path "$PGDATA/pg_wal" --timeline "$1" --start "$2" --end "$3" 2> /dev/null | tail -n 3 || true
}

# ping CONNECTION
ping() { pg_isready --quiet --timeout 2 --dbname "$1" || [ $? = 1 ] || echo silent; }

# ask_primary CONNECTION COMMAND
ask_primary() { "${psql[@]}" --set VERBOSITY=sqlstate --dbname "$1" --command "$2" || true; }

# base_backup CONNECTION SLOT
base_backup() {
    mkdir -p "$PGDATA"
    pg_basebackup --no-password --dbname "$1" --pgdata "$PGDATA" --wal-method stream --slot "$2" \
        --checkpoint fast --no-manifest --progress --label pontoon-standby
}

"$@"
