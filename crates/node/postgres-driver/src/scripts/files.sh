# shellcheck shell=bash
# Durable changes to the files of the data directory, as the server's user.

# replace_file PATH TEXT
replace_file() {
    (umask 077 && printf '%s\n' "$2" > "$1.pontoon")
    sync "$1.pontoon"
    mv "$1.pontoon" "$1"
    sync "${1%/*}"
}

# remove_lines PATH PATTERN: writes nothing if no line matches.
remove_lines() {
    local rest
    LC_ALL=C grep -Eqs "$2" "$1" || return 0
    rest=$(LC_ALL=C sed -E "/$2/d" "$1")
    replace_file "$1" "$rest"
}

remove_access() { remove_lines "$PGDATA/pg_hba.conf" '# pontoon-pair$'; }
