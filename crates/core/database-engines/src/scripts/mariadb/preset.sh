# shellcheck shell=bash
# The presets for the official images of MariaDB and MySQL. ../preset.sh calls these functions.

client=$(command -v mariadb || echo mysql)
dumper=$(command -v mariadb-dump || echo mysqldump)
login=(--user=root --host=localhost --protocol=socket --default-character-set=utf8mb4
    --max-allowed-packet=1G)
system="'mysql', 'sys', 'information_schema', 'performance_schema'"
settings=(-name '*.cnf' -o -name '*.pem' -o -name '*.crt' -o -name '*.key')

sql() { "$client" "${login[@]}" --batch --raw --skip-column-names "$@"; }

connect() {
    MYSQL_PWD=$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD)
    export MYSQL_PWD
    [ "$(sql --execute 'SELECT @@skip_networking')" = 0 ]
}

data_directory() { sql --execute 'SELECT @@datadir'; }

# find_obstacles DATA. An unknown file may be a key ring or a log, which a load must not overwrite.
find_obstacles() {
    local name own=(-name lost+found)
    for name in '#*' 'ibdata*' 'ibtmp*' 'ib_*' 'undo[_0-9]*' 'aria_log*' '*_upgrade_*' \
        '*.'{ibd,ibu,frm,sdi,opt,par,MAD,MAI,MYD,MYI,CSV,CSM,TRG,TRN} \
        '*.'{index,idx,state,info,log,err,pid,lock,flag} '*.[0-9][0-9][0-9][0-9][0-9][0-9]' \
        'system_mysql_backup_*' '.*_history' core; do
        own+=(-o -name "$name")
    done
    find "$1" \( "${own[@]}" \) -prune -o -type f \
        \( -path "$1/*/*" -o ! \( "${settings[@]}" \) \) -print | sed 's/^/a dump would lack /'

    sql --execute "
        SELECT CONCAT('a dump of the table ', table_schema, '.', table_name,
                ' would not be consistent, because it uses ', engine, ' instead of InnoDB')
            FROM information_schema.tables JOIN information_schema.engines USING (engine)
            WHERE transactions = 'NO' AND engine <> 'MEMORY' AND table_schema NOT IN ($system);
        SELECT CONCAT('InnoDB has files in ', path) FROM (
            SELECT @@innodb_log_group_home_dir AS path
            UNION SELECT @@innodb_data_home_dir
            UNION SELECT @@innodb_undo_directory
        ) AS paths WHERE path NOT IN ('', '.', './') AND CONCAT(path, '/') <> @@datadir
            AND path <> @@datadir"
}

# other_files VOLUME DATA: of the data directory, only the settings and the certificates.
other_files() {
    if [ "$1" != "$2" ]; then
        find "$1" -mindepth 1 \( -path "$2" -o -name lost+found \) -prune -o -print0
    fi
    find "$2" -maxdepth 1 -type f ! -name auto.cnf \( "${settings[@]}" \) -print0
}

# The database mysql has the users and their grants.
dump() {
    local versioned options=(--all-databases --single-transaction --routines --events --hex-blob)
    versioned=$(sql --execute "SELECT COUNT(*) FROM information_schema.tables
        WHERE CONCAT(table_type) = 'SYSTEM VERSIONED'")
    [ "$versioned" = 0 ] || options+=(--dump-history)
    # To read its position in the log, MySQL would lock all tables.
    [[ $("$dumper" --version) == *MariaDB* ]] || options+=(--set-gtid-purged=OFF)
    exec "$dumper" "${login[@]}" "${options[@]}" --flush-privileges
}
