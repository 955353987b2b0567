# shellcheck shell=bash
# Loads a dump that preset.sh has made into a new server. It must read the dumps of every release.

# The server reads these files at its next start, so they do not disturb the load.
load_files() {
    local kind mode owner path line
    while read -r _ kind mode owner path; do
        case $kind in
            end) return ;;
            directory) mkdir -p "$path" ;;
            file)
                rm -f "$path"
                while read -r _ line && [ -n "$line" ]; do echo "$line"; done | base64 -d > "$path"
                ;;
            *) break ;;
        esac
        chmod "$mode" "$path"
        [ "$EUID" != 0 ] || chown "$owner" "$path"
    done
    refuse "the input is no dump of the preset $0"
}

load() {
    until (connect) < /dev/null 2> /dev/null || [ "$SECONDS" -ge 60 ]; do sleep 1; done
    connect
    load_files
    replace_server
}
