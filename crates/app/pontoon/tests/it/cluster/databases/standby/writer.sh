#!/bin/bash
# Commits rows at $DATABASE_URL, and logs all that psql prints, with the time. A session has no timeout, so it only ends
# if it's closed or reset. With $LARGE_TRANSACTIONS, a second session keeps large transactions with savepoints open,
# and a third one writes a lot of WAL on request.
trap exit INT TERM
export PGCONNECT_TIMEOUT=3

small() {
    printf '%s\n' 'insert into writes default values returning id \watch 0.1'
}

# A server that starts read-only can't accept connections while a transaction has over 64 subtransactions.
large() {
    while echo 'begin;'; do
        for _ in {1..80}; do echo 'savepoint part; insert into ballast default values;'; done
        echo "select count(pg_logical_emit_message(true, 'ballast', repeat('x', 1000))) from generate_series(1, 300) \\gset"
        echo 'rollback to part; insert into writes default values returning id \gset'
        echo 'select pg_sleep(4) \gset'
        printf '%s\n' 'commit;' '\echo :id'
    done
}

flood() {
    while sleep 0.2; do
        [ -e "/shared/flood-$NODE" ] || continue
        psql "$DATABASE_URL" -Xqc "set synchronous_commit = local;
            select pg_logical_emit_message(true, 'flood', repeat('x', 8 << 20))" > /dev/null 2>&1
    done
}

# sessions STATEMENTS: runs the output of this function in one session after another.
sessions() {
    while sleep 0.1; do
        "$1" | psql "$DATABASE_URL" -XqAt -v ON_ERROR_STOP=1 2>&1
    done | while read -r line; do
        echo "$EPOCHREALTIME $line"
    done >> "/shared/$NODE-$1-$EPOCHREALTIME.log"
}

sessions small &
if [ -n "${LARGE_TRANSACTIONS:-}" ]; then
    sessions large &
    flood &
fi
wait
