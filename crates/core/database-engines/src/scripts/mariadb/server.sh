# shellcheck shell=bash disable=SC2154
# Replaces all databases and users with a dump of a whole server.

replace_server() {
    # The database that the entrypoint has made may have another character set than the original.
    sql --execute "SELECT CONCAT('DROP DATABASE \`', schema_name, '\`;')
        FROM information_schema.schemata
        WHERE schema_name NOT IN ($system) AND schema_name NOT LIKE '#%'" | sql
    load_sql --init-command='SET sql_log_bin = 0'
}
