# shellcheck shell=bash disable=SC2016,SC2154
# Replaces the main database with a dump from any server.

# Adapts the output of pg_dump to this server, and fails if it is incomplete. The comment before
# each object says what it is, so table data passes unchanged. Other SQL passes as it is.
#
# The roles in policies and grants are created if they are missing. An object or a TimescaleDB job only
# keeps its owner if that role exists here for another reason, and otherwise goes to the database's
# owner.
adapt='
BEGIN { FS = OFS = "\t" }
function fail(message) { print message > "/dev/stderr"; failed = 1; exit 78 }
function attempt(condition) {
    print "DO $pontoon$BEGIN IF " condition " THEN " line \
        " END IF; EXCEPTION WHEN OTHERS THEN NULL; END$pontoon$;"
}
function create_roles(  rest, word, is_role) {
    rest = line
    while (match(rest, /("[^"]*"|[^ "])+/)) {
        word = substr(rest, RSTART, RLENGTH); rest = substr(rest, RSTART + RLENGTH)
        if (is_role) {
            is_role = word ~ /,$/; sub(/[,;]$/, "", word)
            if (word != "PUBLIC" && !seen[word]++)
                print "DO $pontoon$DECLARE quoted text := $role$" word "$role$; was_owner boolean := " \
                    (word in owners ? "true; " : "false; ") ENVIRON["CREATE_ROLE"] "$pontoon$;"
            if (!is_role) return
        }
        else if (word == "USING" || word == "WITH") return
        else is_role = word == "TO"
    }
}
copying && job_owner && $0 !~ /^\\\./ && !index("\n" ENVIRON["ROLES"] "\n", "\n" $job_owner "\n") {
    $job_owner = ENVIRON["OWNER"]
}
copying { print; if ($0 == "\\." || $0 == "\\.\r") copying = 0; next }
{ line = $0; sub(/\r$/, "", line) }
NR < 9 && line == "-- PostgreSQL database cluster dump" {
    fail("this dump has a whole server; export one database with pg_dump instead of pg_dumpall")
}
NR < 9 && line == "-- PostgreSQL database dump" { is_dump = 1; type = "START" }
line == "-- PostgreSQL database dump complete" { is_complete = 1; type = ""; skips = 0 }
is_dump && previous ~ /^--( TOC entry .*| Dependencies: .*)?$/ &&
    line ~ /^-- (Data for )?Name: .*; Type: .*; Schema: / {
    type = line; sub(/.*; Type: /, "", type); sub(/;.*/, "", type)
    skips = type ~ /^(DATABASE|SUBSCRIPTION)/ || line ~ /; Schema: _heroku;/ ||
        line ~ /^-- Name: (SCHEMA )?"?_heroku"?;/ || line ~ /^-- Name: public; Type: SCHEMA;/ ||
        (type != "ACL" && line ~ /^-- Name: (DATABASE|EXTENSION|SUBSCRIPTION) /)
}
{ previous = line }
line ~ /^COPY .* FROM stdin;$/ && (!is_dump || type == "TABLE DATA") {
    if (skips) next
    copying = 1; job_owner = 0
    if (line ~ /^COPY _timescaledb_[a-z]*\.bgw_job .* owner,/)
        job_owner = split(substr(line, 1, index(line, " owner,")), columns, ",")
}
type == "TABLE DATA" && line !~ /^SET SESSION AUTHORIZATION / { if (!skips) print; next }
line ~ /^\\(un)?restrict / { if (can_restrict) print; next }
is_dump && line ~ /^(SET transaction_timeout = 0;|(RE)?SET SESSION AUTHORIZATION.*;)$/ { next }
is_dump && line ~ /^SET default_tablespace = .*;$/ { next }
(skips || type == "START") && line !~ /^(SET [a-z_]+ = |SELECT pg_catalog.set_config).*;$/ { next }
type == "EVENT TRIGGER" && line ~ /^(CREATE EVENT TRIGGER| +WHEN) / { held = held $0 "\n"; next }
held != "" { skips = line ~ / "?_heroku"?\./; if (!skips) printf "%s", held; held = ""; if (skips) next }
is_dump && line ~ /^ALTER [A-Z ]+ .* OWNER TO .*;$/ {
    role = line; sub(/.* OWNER TO /, "", role); sub(/;$/, "", role)
    owners[role] = 1
    attempt("to_regrole($role$" role "$role$) IN (" ENVIRON["OWN_ROLES"] ")")
    next
}
type == "POLICY" && line ~ /^CREATE POLICY / { create_roles() }
type ~ /ACL$/ && line ~ /^(GRANT|ALTER DEFAULT) .*;$/ { create_roles() }
type ~ /ACL$/ && line ~ /^(GRANT|REVOKE|ALTER DEFAULT) .*;$/ { attempt("true"); next }
{ print }
line !~ /^[ \t]*(--.*)?$/ { last = line }
END {
    if (failed || NR == 0) exit 78
    if (copying || (is_dump ? !is_complete : last !~ /;[ \t]*(--.*)?$|^\\|\*\/$/))
        fail("the dump is incomplete: it ends in the middle")
}'

role_mark='Created by a Pontoon import'
# The roles that may own objects.
own_roles="SELECT oid::regrole FROM pg_roles
    WHERE NOT rolsuper AND shobj_description(oid, 'pg_authid') IS DISTINCT FROM '$role_mark'"

# The rest of a block that has declared `quoted` and `was_owner`. The app can switch to a created role,
# but doesn't inherit from it, because the role's policies would then apply to the app. The exception is
# a former owner, whose place the app takes. A generated login must become a member of the app instead.
create_role="created name := (parse_ident(quoted))[1]; app name := current_user;
BEGIN
    SET LOCAL ROLE NONE;
    IF to_regrole(quoted) IS NULL AND created !~ '^pg_' THEN
        EXECUTE format('CREATE ROLE %I; COMMENT ON ROLE %1\$I IS %L', created, '$role_mark');
    END IF;
    IF shobj_description(to_regrole(quoted), 'pg_authid') IS DISTINCT FROM '$role_mark' THEN RETURN; END IF;
    IF created ~ '^app(_.*)?_[ab]\$' OR pg_has_role(created, app, 'MEMBER') THEN RETURN; END IF;
    IF to_regrole('pontoon_imported') IS NULL THEN CREATE ROLE pontoon_imported NOINHERIT; END IF;
    EXECUTE format('GRANT pontoon_imported TO %I; GRANT %I TO pontoon_imported', app, created);
    IF was_owner THEN EXECUTE format('GRANT %I TO %I', created, app); END IF;
END"

to_sql() {
    sniff
    case $magic in
        '\120\107\104\115\120') replay | pg_restore --format custom --file - ;;
        # With a truncated tar stream, pg_restore never exits.
        '\164\157\143\056\144')
            refuse "the tar format isn't supported; convert it with pg_restore --file dump.sql"
            ;;
        *) replay ;;
    esac
}

# A dump may have extensions and event triggers, so the owner is a superuser during the load. The
# file remembers that after an interruption.
demote_owner() {
    [ -e "$PGDATA/pontoon-import" ] || return 0
    sql --set owner="$owner" <<< 'ALTER ROLE :"owner" NOSUPERUSER'
    rm "$PGDATA/pontoon-import"
}

recreate_database() {
    if [ "$database" = postgres ]; then export PGDATABASE=template1; fi
    sql --set name="$database" --set owner="$owner" > /dev/null <<< "
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = :'name';
        DROP DATABASE IF EXISTS :\"name\";
        CREATE DATABASE :\"name\" OWNER :\"owner\" TEMPLATE template0"
}

import_dump() {
    local role can_restrict=0
    connect
    take_over pontoon-load
    owner=$(database_owner)
    owner=${owner:-$PGUSER}
    demote_owner
    recreate_database

    trap demote_owner EXIT
    if [ "$(sql --set owner="$owner" <<< "SELECT rolsuper FROM pg_roles
        WHERE rolname = :'owner'")" = f ]; then
        touch "$PGDATA/pontoon-import"
        sql --set owner="$owner" <<< 'ALTER ROLE :"owner" SUPERUSER'
    fi
    if sql --command '\restrict x' 2> /dev/null; then can_restrict=1; fi
    role=${owner//\\/\\\\}

    watch_space "$PGDATA" stop_load
    ROLES=$(sql --command "$own_roles")
    OWNER=$(sql --set owner="$owner" <<< "SELECT quote_ident(:'owner')")
    export ROLES OWNER OWN_ROLES=$own_roles CREATE_ROLE=$create_role
    decompress | to_sql | LC_ALL=C awk -v can_restrict="$can_restrict" "$adapt" |
        PGDATABASE=$database load_sql "-c role=${role// /\\ }"

    # Only a superuser may own these. Otherwise, later dumps wouldn't load.
    PGDATABASE=$database sql <<< "
        SELECT format('ALTER EVENT TRIGGER %I OWNER TO SESSION_USER', evtname) FROM pg_event_trigger
        UNION ALL SELECT format('ALTER FOREIGN DATA WRAPPER %I OWNER TO SESSION_USER', fdwname)
            FROM pg_foreign_data_wrapper
        UNION ALL SELECT format('ALTER PUBLICATION %I OWNER TO SESSION_USER', pubname)
            FROM pg_publication WHERE puballtables \\gexec"
    # Heroku has its extensions on the search path, and a dump doesn't include that setting.
    PGDATABASE=$database sql <<< "
        SELECT format('ALTER DATABASE %I SET search_path = %I, public, heroku_ext',
            current_database(), '\$user') FROM pg_namespace WHERE nspname = 'heroku_ext' \\gexec"
    demote_owner
    PGDATABASE=$database run_psql --command ANALYZE --command CHECKPOINT
}
