# shellcheck shell=bash disable=SC2154
# Runs in place of `postgres`, from a directory at the front of PATH. So it has the server's user and
# options, whatever the entrypoint is. Before an image first serves the data, this rebuilds the indexes
# that the image sorts differently.
#
# That happens in single-user mode, in which no client, job or subscription can write. Each database
# has one transaction, so the previous image can start after a failure or a cancellation.
#
# Indexes that were stale before are only rebuilt on request, so that a reboot takes no longer than
# usual. Data without any record may be either, and gets one attempt.

changed_mark='the sort order has changed'

# save_result QUERY: prints a statement. Unlike standard output, its result survives a crash.
save_result() { echo "COPY ($1) TO \$path\$$data/$collation_output\$path\$;"; }

# run_single DATABASE SQL OPTION...: the server must be a child of this shell, or it could take a
# leftover postmaster.pid for that of a running process. TimescaleDB only allows the REINDEX of a
# hypertable's index in its restore mode.
run_single() {
    local setting overrides=() TMPDIR=$data
    for setting in exit_on_error=on search_path=pg_catalog synchronous_commit=local \
        default_transaction_read_only=off statement_timeout=0 lock_timeout=1s constraint_exclusion=off \
        log_destination=stderr log_min_messages=warning log_min_error_statement=panic \
        log_statement=none log_min_duration_statement=-1 log_checkpoints=off \
        timescaledb.restoring=on; do
        overrides+=(-c "$setting")
    done
    : > "$data/$collation_output"
    postgres --single -j "${@:3}" "${overrides[@]}" -- "$1" <<< "$2" > /dev/null &
    wait "$!"
}

# The old index and the new one both exist until the commit. The new one is also in the WAL, and in
# temporary files while it's sorted. The way back may use the space that the first attempt has to leave.
# Rows in the wrong partition need more than a rebuild. That check is left out if it could run a user's
# function as the superuser.
rebuild_statements() {
    local query free
    query=$(collation_query "$data" "$library")
    free=$(available_bytes "$data")
    if ! "$is_way_back"; then free=$((free - (free / 2 < 1 << 30 ? free / 2 : 1 << 30))); fi
    save_result "$query SELECT '$changed_mark' FROM record WHERE has_new_libc OR has_new_icu"
    echo "DO \$\$ DECLARE indexes oid[]; partitions oid[]; id oid; bytes bigint;
        is_due boolean; is_misplaced boolean;
    BEGIN
        $query SELECT has_new_libc OR has_new_icu OR $is_requested OR is_missing AND NOT $was_tried,
            ARRAY(SELECT indexrelid FROM stale_indexes),
            ARRAY(SELECT inhrelid FROM pg_partitioned_table JOIN pg_inherits ON inhparent = partrelid
                WHERE partstrat = 'r' AND partcollation::oid[] && ARRAY(SELECT oid FROM changed))
            INTO is_due, indexes, partitions FROM record;
        $query $write_record;
        IF NOT is_due AND indexes || partitions <> '{}' THEN RETURN; END IF;

        FOR id IN SELECT oid FROM pg_class WHERE oid = ANY (partitions) AND relkind <> 'f'
            AND NOT EXISTS (SELECT FROM pg_partitioned_table WHERE partexprs::text ~ ':(op)?funcid [0-9]{5}')
        LOOP
            EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE NOT (%s))', id::regclass,
                coalesce(pg_get_partition_constraintdef(id), 'true')) INTO is_misplaced;
            IF is_misplaced THEN
                RAISE 'rows of % belong in another partition with this sort order', id::regclass;
            END IF;
        END LOOP;

        SELECT 2 * sum(size) + max(size) INTO bytes FROM unnest(indexes) AS one, pg_relation_size(one) AS size;
        IF bytes > $free THEN
            RAISE 'rebuilding the indexes needs % more disk space', pg_size_pretty(bytes - $free);
        END IF;
        IF indexes <> '{}' THEN
            RAISE WARNING 'rebuilding % indexes in the database % for a new sort order',
                cardinality(indexes), current_database();
        END IF;
        FOREACH id IN ARRAY indexes LOOP
            EXECUTE format('SET LOCAL search_path = public; REINDEX INDEX %s;
                SET LOCAL search_path = pg_catalog', id::regclass);
        END LOOP;

        UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
            WHERE collversion IS DISTINCT FROM pg_collation_actual_version(nullif(oid, 100));
        IF current_setting('server_version_num')::int >= 150000 AND current_database() <> 'template0' THEN
            UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
                WHERE datname = current_database()
                    AND datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid);
        END IF;
    END \$\$"
}

# Ends the start if the sort order is known to be new. The previous image must still start, though. If
# it can't restore the indexes that the new one has changed, it only serves reads.
after_failure() {
    if [ "${last:-$library}" = "$library" ] && ! grep -qs "$changed_mark" "$data/$collation_output"; then
        echo "pontoon: could not check or rebuild the indexes; starting with them as they are" >&2
    elif "$is_way_back"; then
        echo "pontoon: could not rebuild the indexes for this image again, so the server is read-only." \
            "Fix the error above, and restart it" >&2
        read_only=--default-transaction-read-only=on
    else
        refuse "pontoon: this image sorts text differently, and the indexes could not be rebuilt for it." \
            "Fix the error above while the previous image runs, and then change the image again"
    fi
}

# write_cache LIBRARY STATE: a full disk must not keep the server from starting, which frees space.
write_cache() { printf '%s\n' "$1" "$2" "$served" > "$data/$collation_cache" || true; }

note_served() { [ "${served%% *}" = "$pontoon_image" ] || served="$pontoon_image ${served%% *}"; }

# check_databases OPTION...: the names are in hex, because they can contain any character.
check_databases() {
    local library names name statements
    library=$(c_library)
    statements=$(save_result "SELECT encode(textsend(datname), 'hex') FROM pg_database
        WHERE datconnlimit <> -2")
    run_single template0 "$statements" "$@" || after_failure
    names=$(sed 's/../\\x&/g' "$data/$collation_output")
    statements=$(rebuild_statements)
    for name in $names; do
        printf -v name %b "$name"
        run_single "$name" "$statements" "$@" || after_failure
    done
    note_served
    [ -n "$read_only" ] || write_cache "$library" "checked $pontoon_image"
}

# A standby gets its indexes from elsewhere, and can't change them. But one that an upgrade has made
# read-only is promoted without another start.
is_recovering() {
    [ -e "$data/recovery.signal" ] || [ -e "$data/recovery.conf" ] && return
    [ -e "$data/standby.signal" ] || return 1
    [ ! -e "$data/pontoon-read-only" ] ||
        [ -n "$(postgres -C primary_conninfo "$@")$(postgres -C restore_command "$@")" ]
}

restore_files() {
    [ ! -e "$data/pontoon-standby" ] || mv "$data/pontoon-standby" "$data/standby.signal"
    rm -f "$data/$collation_output"
}

# The image's entrypoint appends the rule that admits clients to pg_hba.conf, and init scripts may add
# settings. Neither flushes them, and neither runs again after a power cut.
flush_settings() { sync "$data"/*.conf "$data" || true; }

prepare_data() {
    local data last state served is_requested=false was_tried=false is_way_back=false
    data=$(postgres -C data_directory "$@" 2> /dev/null) && [ -s "$data/PG_VERSION" ] || return 0
    restore_files
    if rm "$data/$rebuild_request" 2> /dev/null; then is_requested=true; fi
    last=$(last_library "$data")
    state=$(sed -n 2p "$data/$collation_cache" 2> /dev/null || true)
    served=$(sed -n 3p "$data/$collation_cache" 2> /dev/null || true)
    if [[ " $served " == *" $pontoon_image "* ]]; then is_way_back=true; fi
    case $state in
        "checked $pontoon_image")
            "$is_requested" || return 0
            is_way_back=false
            ;;
        "trying $pontoon_image") was_tried=true ;;
        trying*) was_tried=true is_way_back=true ;;
    esac
    flush_settings
    if is_recovering "$@"; then
        note_served
        write_cache "$last" ''
        return
    fi

    "$was_tried" || write_cache "$last" "trying $pontoon_image"
    trap restore_files EXIT
    trap 'kill $(jobs -p) 2> /dev/null && wait; exit 1' INT TERM QUIT
    [ ! -e "$data/standby.signal" ] || mv "$data/standby.signal" "$data/pontoon-standby"
    check_databases "$@"
    restore_files
    trap - EXIT INT TERM QUIT
}

# Replaces the files of an empty server with those that `seed.sh` has left for it. That can only happen
# while no server runs. After an interruption, this continues with the files that remain.
install_upgraded() {
    local path upgraded=${PGDATA:-}/pontoon-upgraded
    [ -d "$upgraded" ] || return 0
    rm -f "$PGDATA/$collation_cache"
    for path in "$upgraded"/*; do
        [ -e "$path" ] || continue
        rm -rf "${PGDATA:?}/${path##*/}"
        mv "$path" "$PGDATA"
    done
    sync "$upgraded" "$PGDATA"
    rm -f "$PGDATA/recovery.conf"
    rm -r "$upgraded"
    sync "$PGDATA"
}

# The options that start no server. As root, the server refuses to start.
starts_server() {
    local option
    for option; do
        case $option in
            -C* | -V | -\? | --version | --help | --describe-config | --single | --boot | --check) return 1 ;;
        esac
    done
    [ "$EUID" != 0 ]
}

start_server() {
    local read_only='' tls_options=() pair_options=()
    PATH=:$PATH:
    PATH=${PATH//:"${0%/*}":/:}
    PATH=${PATH:1:-1}
    if starts_server "$@"; then
        install_upgraded
        prepare_pair "$@"
        prepare_data "$@"
        prepare_tls "${0%/*}" "$@"
    fi
    # The last value of a setting counts, so the user's options override those for TLS. Before bash
    # 4.4, an empty array counts as unset.
    exec postgres ${tls_options[@]+"${tls_options[@]}"} "$@" ${pair_options[@]+"${pair_options[@]}"} \
        ${read_only:+"$read_only"}
}
