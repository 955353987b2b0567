# shellcheck shell=bash disable=SC2016
# The loader for every PostgreSQL dump. It uses one session, because TimescaleDB's catalog can't be
# restored in parallel.

# Creates TimescaleDB in the version that a dump needs, and turns on its restore mode. The version is
# in a table further down, so the lines up to there wait in the file `spool`. Only the output of
# pg_dump has the comment that starts this, and other SQL passes unchanged.
prepare_timescaledb='
function fail(message) { print message > "/dev/stderr"; create = ""; exit 78 }
function release(version,  schema, held) {
    if (version != "" && !index(" " versions " ", " " version " "))
        fail("the dump needs TimescaleDB " version ", but this image has " versions \
            "; use an image with that version, or update the extension before the dump")
    schema = create; sub(/.* SCHEMA /, "", schema)
    if (version != "") create = create " VERSION \047" version "\047"
    print "BEGIN;SET LOCAL ROLE NONE;" create ";SELECT " schema ".timescaledb_pre_restore();COMMIT;"
    create = ""
    close(spool)
    while (bytes > 0 && (getline held < spool) > 0) { print held; bytes -= length(held) + 1 }
    close(spool)
    if (bytes) fail("cannot write to the volume")
}
{ line = $0; sub(/\r$/, "", line) }
is_next && line ~ /^CREATE EXTENSION .*;$/ { create = line; sub(/;$/, "", create); is_next = 0; next }
create == "" { print }
create != "" { print > spool; bytes += length($0) + 1 }
is_metadata && create != "" && line ~ /(^|\047)timescaledb_version(\t|\047, )/ {
    sub(/.*timescaledb_version[\t\047, ]*/, "", line); sub(/[\t\047].*/, "", line)
    release(line)
}
copying { copying = line != "\\."; next }
line ~ /^COPY .* FROM stdin;$/ { copying = 1 }
line ~ /^-- (Data for Name: |PostgreSQL database dump complete$)/ {
    if (create != "" && (is_metadata || line ~ /complete$/)) release("")
    is_metadata = line ~ /: metadata; Type: TABLE DATA; Schema: _timescaledb_catalog;/
}
line ~ /^-- Name: timescaledb; Type: EXTENSION;/ { is_next = 1 }
END { if (create != "") fail("the dump is incomplete: it ends in the middle") }'

# Ends the restore mode of one database, and checks the version. Its jobs wait for the server's next
# start, because a retention or refresh policy would change the data before anything has checked it.
finish_timescaledb() {
    sql --single-transaction --file - > /dev/null <<< "SELECT format('SELECT %s()', p.oid::regproc)
        FROM pg_extension e JOIN pg_depend ON refobjid = e.oid AND deptype = 'e'
        JOIN pg_proc p ON objid = p.oid AND classid = p.tableoid
        WHERE extname = 'timescaledb' AND current_setting('timescaledb.restoring', true) = 'on'
        AND proname IN ('timescaledb_post_restore', 'stop_background_workers')
        ORDER BY proname DESC \\gexec"
}

# After a failure, timescaledb_post_restore() may fail too, and would start jobs on partial data.
reset_restore_mode() {
    sql <<< "SELECT format('ALTER DATABASE %I RESET timescaledb.restoring', datname)
        FROM pg_database d JOIN pg_db_role_setting ON setdatabase = d.oid
        WHERE 'timescaledb.restoring=on' = ANY (setconfig) \\gexec"
}

run_dump() { PGOPTIONS="$PGOPTIONS -c synchronous_commit=off $1" run_psql "${@:2}" > /dev/null; }

# load_sql SETTINGS OPTION...: runs standard input, with these additions to PGOPTIONS and to psql.
load_sql() (
    versions=$(sql --command "SELECT string_agg(version, ' ') FROM pg_available_extension_versions
        WHERE name = 'timescaledb'")
    if [ -z "$versions" ]; then
        run_dump "$@"
        return
    fi

    spool=$(mktemp -p "$PGDATA")
    exec 3<> "$spool"
    rm "$spool"
    trap reset_restore_mode EXIT
    LC_ALL=C awk -v versions="$versions" -v spool=/proc/self/fd/3 "$prepare_timescaledb" |
        run_dump "$@"
    each_database finish_timescaledb
)
