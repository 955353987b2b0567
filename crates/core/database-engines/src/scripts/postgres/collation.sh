# shellcheck shell=bash disable=SC2034
# Finds the indexes that were built with another sort order than this image has.
#
# Two things show that. PostgreSQL stores the version of a collation, but not for musl, and not for a
# database's default before version 15. So each database also has a record of the libraries that have
# sorted it, in the comment on its default collation. Replicas and base backups have that comment
# together with the indexes, and a dump has neither.

# Its first line has the C library of the last start, for databases without a record. Its second line is
# `checked IMAGE`, which spares that image a second check, or `trying IMAGE` until a check has ended.
# Its third line has the last two images that have served the data. They always start again.
collation_cache=pontoon-collation
# Asks the next start to rebuild the indexes that were already stale.
rebuild_request=pontoon-rebuild
# Exists while a start checks the indexes.
collation_output=pontoon-collation.out

# Prints the C library, and how it sorts a sample. The sample notices other locale files. Every
# version of musl sorts by bytes.
c_library() (
    while read -r _ _ _ _ _ library; do
        [[ ! $library =~ /(ld-musl-|libc\.so|libc-[0-9]) ]] || break
    done < "/proc/$$/maps"
    if [[ $library == *musl* ]]; then
        echo musl
        return
    fi
    version=$(getconf GNU_LIBC_VERSION || "$library" | sed -n '1s/.* version \([0-9.]*[0-9]\).*/glibc \1/p')
    printf '%s ' "$version"
    LC_ALL=C
    LC_ALL=en_US.utf8
    for pair in a/B 1-1/11 'a c/ab' _b/a é/f; do
        if [[ ${pair%/*} < ${pair#*/} ]]; then printf 1; else printf 0; fi
    done
) 2> /dev/null

# last_library DIRECTORY
last_library() { sed -n '1s/[^a-z0-9. ]//g; 1p' "$1/$collation_cache" 2> /dev/null || true; }

# collation_query DIRECTORY LIBRARY: prints the common tables that a statement about the current
# database starts with.
collation_query() {
    local major has_new_default
    major=$(< "$1/PG_VERSION")
    if [ "${major%%.*}" -ge 15 ]; then
        has_new_default="datname <> 'template0'
            AND datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid)
            OR datlocprovider = 'c' AND uses_locale AND has_new_libc"
    else
        has_new_default="uses_locale AND (has_new_libc OR EXISTS (SELECT FROM changed_names
            WHERE collprovider = 'c' AND collnamespace = 'pg_catalog'::regnamespace))"
    fi

    # The version of a collation with its own rules, such as Swedish, includes that of ICU's locale data.
    # Rows, ranges and JSON compare their text without a collation in the index.
    echo "WITH libraries AS (
        SELECT '$2'::text AS libc, coalesce((SELECT pg_collation_actual_version(oid) FROM pg_collation
                WHERE collname = 'sv-x-icu' AND collnamespace = 'pg_catalog'::regnamespace), 'none') AS icu,
            regexp_match(obj_description(100, 'pg_collation'), 'sorted by (.*) and ICU (.*)') AS recorded
    ), record AS (
        SELECT format('default collation, sorted by %s and ICU %s', libc, icu) AS comment,
            recorded IS NULL AS is_missing,
            coalesce(recorded[1], nullif('$(last_library "$1")', ''), libc) <> libc AS has_new_libc,
            coalesce(recorded[2], icu) <> icu AS has_new_icu
        FROM libraries
    ), changed_names AS (
        SELECT oid, collprovider, collnamespace FROM pg_collation, record
        WHERE oid <> 100 AND (collversion IS DISTINCT FROM pg_collation_actual_version(nullif(oid, 100))
            OR collprovider = 'c' AND has_new_libc
                AND NOT ARRAY[collcollate, collctype]::text[] <@ '{C,POSIX}')
    ), changed AS (
        SELECT oid FROM changed_names
        UNION ALL SELECT 100 FROM pg_database, record,
            LATERAL (SELECT NOT ARRAY[datcollate, datctype]::text[] <@ '{C,POSIX}' AS uses_locale) AS locale
        WHERE datname = current_database() AND ($has_new_default)
    ), stale_indexes AS (
        SELECT indexrelid FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
        WHERE indexrelid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND indisvalid AND (
            indcollation::oid[] && ARRAY(SELECT oid FROM changed)
            OR ARRAY(SELECT used[1]::oid FROM concat(indexprs, indpred) AS tree,
                    regexp_matches(tree, 'collids? (?:[(]o )?([0-9]+)', 'g') AS used)
                && ARRAY(SELECT oid FROM changed)
            OR EXISTS (SELECT FROM pg_opclass JOIN pg_am ON pg_am.oid = opcmethod
                WHERE pg_opclass.oid = ANY (indclass::oid[])
                    AND (opcintype::regtype::text IN ('record', 'anyrange', 'anymultirange')
                        OR amname = 'btree' AND opcintype::regtype::text IN ('jsonb', 'anyarray')))
                AND EXISTS (SELECT FROM changed WHERE oid = 100 OR oid IN (SELECT rngcollation FROM pg_range
                    UNION SELECT attcollation FROM pg_attribute)))
    )"
}

# Completes `collation_query`. Unlike COMMENT, this fires no event trigger.
write_record="UPDATE pg_description SET description = comment FROM record
    WHERE objoid = 100 AND classoid = 'pg_collation'::regclass AND description <> comment"
