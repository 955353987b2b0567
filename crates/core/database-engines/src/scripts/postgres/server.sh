# shellcheck shell=bash
# Replaces all databases and roles with the output of pg_dumpall.

# Deletes what init scripts or an interrupted load have created.
empty_server() {
    take_over pontoon-load
    if [ "$PGDATABASE" = postgres ]; then drop_other_databases template1; fi
    PGDATABASE=template1 drop_other_databases postgres
    PGDATABASE=postgres drop_other_databases template1
    PGDATABASE=postgres
    sql <<< "SELECT format('DROP OWNED BY %I', rolname), format('DROP ROLE %I', rolname)
        FROM pg_roles WHERE oid >= 16384 AND rolname <> session_user \\gexec"
}

# drop_other_databases NAME: leaves the current database, and an empty one with this name.
drop_other_databases() {
    sql --set name="$1" > /dev/null <<< "
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname <> current_database();
        SELECT format('ALTER DATABASE %I IS_TEMPLATE false', datname) FROM pg_database
            WHERE datistemplate AND datname NOT IN ('template0', current_database()) \\gexec
        SELECT format('DROP DATABASE %I', datname) FROM pg_database
            WHERE datname NOT IN ('template0', current_database()) \\gexec
        SELECT (:'name' = 'template1')::text AS is_template \\gset
        CREATE DATABASE :\"name\" TEMPLATE template0 IS_TEMPLATE :is_template"
}

# Runs the output of pg_dumpall. Two statements about the current role always fail. Without them,
# every error is real.
load_dumpall() {
    local role line
    role=$(sql --command 'SELECT quote_ident(current_user)')
    {
        while IFS= read -r line && [ "$line" != "CREATE ROLE $role;" ]; do
            [ "$line" = "DROP ROLE IF EXISTS $role;" ] || printf '%s\n' "$line"
        done
        cat
    } | load_sql '' --set VERBOSITY=terse
    # Leaves little for the shutdown to write.
    sql --command CHECKPOINT
}

replace_server() {
    empty_server
    load_dumpall
}
