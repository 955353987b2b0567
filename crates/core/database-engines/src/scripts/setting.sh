# shellcheck shell=bash
# setting NAME...: the first of these variables that is set, directly or through NAME_FILE.
setting() {
    local name file
    for name; do
        file=${name}_FILE
        if [ -n "${!name:-}" ]; then
            printf %s "${!name}"
            return
        elif [ -n "${!file:-}" ]; then
            cat "${!file}"
            return
        fi
    done
}
