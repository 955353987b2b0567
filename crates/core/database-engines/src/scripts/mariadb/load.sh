# shellcheck shell=bash disable=SC2154
# The loader for every dump of MariaDB or MySQL.

# load_sql OPTION...: runs standard input. The settings last until the server's next start.
load_sql() {
    if [ "${login[0]}" = --user=root ]; then
        # No event may change the data meanwhile.
        if [ "$(sql --execute 'SELECT @@event_scheduler')" = ON ]; then
            sql --execute 'SET GLOBAL event_scheduler = OFF'
        fi
        sql --execute 'SET GLOBAL max_allowed_packet = 1073741824'
        # With a binary log, the server would reject functions that aren't deterministic.
        if [ "$(sql --execute 'SELECT @@log_bin')" = 1 ]; then
            sql --execute 'SET GLOBAL log_bin_trust_function_creators = 1' 2> /dev/null || true
        fi
    fi
    run_client --binary-mode --comments "$@" > /dev/null
}
