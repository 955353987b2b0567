# shellcheck shell=bash
# Finds what keeps a server from being replaced by a copy.

# A new server reuses the names of WAL files. The settings in the data directory can be left out of a
# copy, but those in the service's command or in a mounted file can't.
archive_obstacle() {
    sql --command "SELECT 'archive_mode is set outside of the data directory, so the new server would '
            || 'write to the old WAL archive; turn it off first, and use a new archive afterward'
        FROM (SELECT name, setting, sourcefile FROM pg_settings
            UNION SELECT lower(name), lower(setting), sourcefile FROM pg_file_settings) AS entry
        WHERE name = 'archive_mode' AND setting NOT IN ('off', 'false', 'no', '0')
            AND starts_with(sourcefile, current_setting('data_directory') || '/') IS NOT TRUE
        LIMIT 1"
}
