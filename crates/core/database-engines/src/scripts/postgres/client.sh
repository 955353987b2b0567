# shellcheck shell=bash disable=SC2154
# The interactive client, and exports.

# New tables belong to the database's owner, so that apps can use them. `SET ROLE NONE` switches to
# the superuser.
open_client() {
    local owner
    wait_for_start find_server
    connect
    owner=$(database_owner)
    unset PGAPPNAME PGOPTIONS
    if [ -n "$owner" ]; then
        owner=${owner//\\/\\\\}
        export PGDATABASE=$database PGOPTIONS="-c role=${owner// /\\ }"
    fi
    exec psql "$@"
}

export_dump() {
    connect
    PGDATABASE=$database exec pg_dump --no-password --format custom
}

# Plain SQL also loads into an older version.
export_for_clone() {
    connect
    PGDATABASE=$database exec pg_dump --no-password
}
