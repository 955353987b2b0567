# shellcheck shell=bash disable=SC2154
# Copies settings, roles and all databases to another server. Each `load_*` function reads the output
# of the matching `dump_*` function.

# Writes `file BASE64. NAME` for access rules and certificates, and `setting FILE NAME VALUE`.
dump_settings() {
    local path obstacle
    connect
    obstacle=$(archive_obstacle)
    [ -z "$obstacle" ] || refuse "$obstacle"
    for path in "$PGDATA"/{pg_hba.conf,pg_ident.conf,*.crt,*.crl,*.key,*.pem}; do
        if [ -f "$path" ]; then echo "file $(base64 < "$path" | tr -d '\n'). ${path##*/}"; fi
    done
    sql --command "SELECT format('setting %s %s ''%s''',
            CASE WHEN sourcefile LIKE '%/postgresql.auto.conf' THEN 'auto' ELSE 'main' END,
            lower(name), replace(replace(setting, '\\', '\\\\'), '''', ''''''))
        FROM pg_file_settings
        WHERE starts_with(sourcefile, current_setting('data_directory') || '/')
            AND sourcefile NOT LIKE '%/pontoon-read-only'
            AND lower(name) NOT IN ('data_directory', 'hba_file', 'ident_file')
        ORDER BY seqno"
    echo end
}

# write_file NAME: replaces a file in the data directory. A file that is mounted there stays.
write_file() {
    local path=$PGDATA/$1
    [[ $1 != */* ]] || refuse "$1 is not a file in the data directory"
    if [[ $(< /proc/self/mounts) == *" $path "* ]]; then
        cat > /dev/null
        return
    fi
    (umask 077 && cat > "$path.new")
    [ "$EUID" != 0 ] || chown "$(stat -c %u:%g "$PGDATA")" "$path.new"
    sync "$path.new"
    mv "$path.new" "$path"
}

# Prints notes about the settings that it leaves out.
load_settings() {
    local kind first rest known main auto='' why had_archive=''
    local heading='# Copied by Pontoon from the previous server'
    connect
    known=$(sql --command "SELECT string_agg(lower(name), ' ') FROM pg_settings")
    main=$(sed "/^$heading/,\$d" "$PGDATA/postgresql.conf")$'\n'$heading$'\n'

    while read -r kind first rest && [ "$kind" != end ]; do
        if [ "$kind" = file ]; then
            base64 -d <<< "${first%.}" | write_file "$rest"
        elif [[ ${rest%% *} =~ ^archive_(mode|command|library)$ ]]; then
            [[ ${rest#* } == "''" || ${rest#* } == "'off'" ]] || had_archive=1
        elif [[ ${rest%% *} != *.* && " $known " != *" ${rest%% *} "* ]]; then
            echo "The setting ${rest%% *} was left out, because the new version doesn't have it."
        elif [ "$first" = auto ]; then
            auto+="${rest/ / = }"$'\n'
        else
            main+="${rest/ / = }"$'\n'
        fi
    done
    [ "$kind" = end ] || refuse "the settings are incomplete"
    if [ -n "$had_archive" ]; then
        echo "Your own WAL archiving is off in the new server, because it would write to the old" \
            "archive. Set archive_mode and archive_command again, with a new destination."
    fi
    printf %s "$main" | write_file postgresql.conf
    printf %s "$auto" | write_file postgresql.auto.conf

    why=$(postgres -C port -D "$PGDATA" 2>&1) || refuse "the settings aren't valid here: $why"
    why=$(sql --command 'SELECT error FROM pg_hba_file_rules WHERE error IS NOT NULL')
    [ -z "$why" ] || refuse "pg_hba.conf isn't valid here: $why"
}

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
load_script() {
    local role line
    role=$(sql --command 'SELECT quote_ident(current_user)')
    {
        while IFS= read -r line && [ "$line" != "CREATE ROLE $role;" ]; do
            [ "$line" = "DROP ROLE IF EXISTS $role;" ] || printf '%s\n' "$line"
        done
        cat
    } | PGOPTIONS="$PGOPTIONS -c synchronous_commit=off" run_psql --set VERBOSITY=terse > /dev/null
}

dump_accounts() {
    connect
    pg_dumpall --no-password --roles-only
    sql --set name="$database" <<< "SELECT format(CASE datname
            WHEN 'postgres' THEN 'ALTER DATABASE %I OWNER TO %I;'
            ELSE 'CREATE DATABASE %I OWNER %I;' END, datname, pg_get_userbyid(datdba))
        FROM pg_database WHERE datname = :'name'"
}

load_accounts() {
    connect
    empty_server
    rm -f "$PGDATA/pontoon-import"
    load_script
    sql --command CHECKPOINT
}

# With --clean, the databases postgres and template1 also keep their encoding and locale. A
# standby never releases the locks of a transaction that a crash has ended.
dump_server() {
    connect
    take_over pontoon-dump
    exec pg_dumpall --no-password --clean --if-exists --lock-wait-timeout 60000
}

load_server() {
    connect
    empty_server
    watch_space "$PGDATA" stop_load
    load_script
    each_database run_psql --command ANALYZE
    sql --command CHECKPOINT
}
