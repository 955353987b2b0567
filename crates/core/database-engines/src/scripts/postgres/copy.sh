# shellcheck shell=bash disable=SC2154
# Copies settings, roles and all databases to another server. Each `load_*` function reads the output
# of the matching `dump_*` function.

# read_file PATH: a standby's access rules stay behind. They aren't even valid without TLS.
read_file() {
    if [[ $1 == */pg_hba.conf ]]; then sed '/# pontoon-pair$/d' "$1"; else cat "$1"; fi
}

# Writes `file BASE64. NAME` for access rules and certificates, and `setting FILE NAME VALUE`.
dump_settings() {
    local path obstacle
    connect
    obstacle=$(archive_obstacle)
    [ -z "$obstacle" ] || refuse "$obstacle"
    for path in "$PGDATA"/{pg_hba.conf,pg_ident.conf,*.crt,*.crl,*.key,*.pem}; do
        if [ -f "$path" ]; then echo "file $(read_file "$path" | base64 | tr -d '\n'). ${path##*/}"; fi
    done
    sql --command "SELECT format('setting %s %s ''%s''',
            CASE WHEN sourcefile LIKE '%/postgresql.auto.conf' THEN 'auto' ELSE 'main' END,
            lower(name), replace(replace(setting, '\\', '\\\\'), '''', ''''''))
        FROM pg_file_settings
        WHERE starts_with(sourcefile, current_setting('data_directory') || '/')
            AND sourcefile NOT LIKE '%/pontoon-read-only'
            AND strpos(setting, 'pontoon_link_') = 0
            AND NOT (name = 'wal_keep_size' AND starts_with(setting, '+'))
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
    rm -f "$PGDATA/pontoon-import"
    replace_server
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
    load_dumpall
    each_database run_psql --command ANALYZE
}
