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
    fi
    run_client --binary-mode --comments "$@" > /dev/null
}
