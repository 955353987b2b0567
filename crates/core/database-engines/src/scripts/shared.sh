# shellcheck shell=sh disable=SC2034
# What the scripts of all engines share. Lines that start with `#` are removed before a script runs,
# and so is all indentation. $0 is the engine's name.
set -eu
admin_user=
admin_password=

not_ready() {
    echo "the database doesn't accept connections yet" >&2
    exit 75
}

admin_rejected() {
    echo "the database rejects the administrator password in its environment" >&2
    exit 77
}

refuse() {
    echo "$*" >&2
    exit 78
}

# available_bytes DIRECTORY
available_bytes() { echo $(($(stat -f -c '%a * %S' "$1"))); }

# setting NAME...: the first of these variables that is set, directly or through NAME_FILE.
setting() {
    for name; do
        eval "value=\${$name:-} file=\${${name}_FILE:-}"
        if [ -n "${value:-}" ]; then
            printf %s "$value"
            return
        elif [ -n "${file:-}" ]; then
            cat "$file"
            return
        fi
    done
}
