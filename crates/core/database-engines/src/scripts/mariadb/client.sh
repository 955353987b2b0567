# shellcheck shell=bash disable=SC2154
# The interactive client, and exports.

open_client() {
    wait_for_start connect
    connect
    database=$(image_setting DATABASE)
    exec "$client" "${login[@]}" ${database:+"--database=$database"} "$@"
}

export_dump() {
    local options=(--single-transaction --routines --events --hex-blob --no-tablespaces)
    connect
    find_database
    if [ "$(sql --execute "SELECT COUNT(*) FROM information_schema.tables
        WHERE CONCAT(table_type) = 'SYSTEM VERSIONED'")" != 0 ]; then
        options+=(--dump-history)
    fi
    # To read its position in the log, MySQL would lock all tables.
    if is_mysql; then options+=(--set-gtid-purged=OFF); fi
    exec "$dumper" "${login[@]}" "${options[@]}" -- "$database"
}

export_for_clone() { export_dump; }
