# shellcheck shell=bash disable=SC2016,SC2154
# Replaces the main database with a dump from MariaDB or MySQL.

# Adapts the output of mariadb-dump or mysqldump to this server, and fails if it is incomplete. Rows
# pass unchanged. Views, triggers and routines get an owner that exists here. MySQL 8 rejects an SQL
# mode that was the default before, and still is in MariaDB.
adapt='
function fail(message) { print message > "/dev/stderr"; failed = 1; exit 78 }
/^(INSERT |REPLACE |\()/ { print; last = substr($0, length($0) - 1); next }
NR < 9 && /^-- (MariaDB|MySQL) dump / { is_dump = 1 }
/^-- Dump completed/ { is_complete = 1 }
/^USE `.*`;\r?$/ {
    if (used != "" && used != $0) fail("this dump has several databases; export only one")
    used = $0
    next
}
/^(CREATE DATABASE|\/\*!40000 DROP DATABASE) .*;\r?$/ { next }
/^SET @@(GLOBAL.GTID_PURGED|SESSION.SQL_LOG_BIN)/ { skips = 1 }
skips { skips = $0 !~ /;\r?$/; next }
/^ALTER DATABASE `[^`]*` CHARACTER SET / { sub(/`[^`]*` /, "") }
ENVIRON["IS_MYSQL"] && /^\/\*!50003 SET sql_mode / { sub(/NO_AUTO_CREATE_USER,|,?NO_AUTO_CREATE_USER/, "") }
/^(\/\*!|CREATE )/ && match($0, /DEFINER=`[^`]*`(@`[^`]*`)?/) {
    $0 = substr($0, 1, RSTART + 7) ENVIRON["DEFINER"] substr($0, RSTART + RLENGTH)
}
{ print }
!/^[ \t]*((--|#).*)?\r?$/ { last = $0 }
END {
    if (failed || NR == 0) exit 78
    if (is_dump ? !is_complete : last !~ /(;|\*\/)[ \t]*(--.*)?\r?$/)
        fail("the dump is incomplete: it ends in the middle")
}'

stop_load() { kill_sessions "db = $(literal "$database")" || true; }

import_dump() {
    local name owner definer=CURRENT_USER mysql='' options
    connect
    find_database
    name=$(identifier "$database")
    options=(--database="$database")
    if is_mysql; then mysql=yes; fi
    if [ "${login[0]}" = --user=root ]; then
        # MySQL's binary log is on by default, and would hold all rows a second time.
        if is_mysql; then options+=(--init-command='SET sql_log_bin = 0'); fi
        owner=$(image_setting USER)
        owner=${owner:-app}
        if [ "$(sql --execute "SELECT COUNT(*) FROM mysql.user
            WHERE user = $(literal "$owner") AND host = '%'")" = 1 ]; then
            definer="$(identifier "$owner")@$(identifier %)"
        fi
    fi
    # An interrupted load must not write to the new database.
    stop_load
    sql --execute "DROP DATABASE IF EXISTS $name; CREATE DATABASE $name"

    watch_space "$(sql --execute 'SELECT @@datadir')" stop_load
    decompress | DEFINER=$definer IS_MYSQL=$mysql LC_ALL=C awk "$adapt" | load_sql "${options[@]}"
}
