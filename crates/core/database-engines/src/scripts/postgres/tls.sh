# shellcheck shell=bash
# Turns on TLS with the certificate that the node has put beside the wrapper. It only uses the command
# line and a tmpfs, so no backup, copy or upgrade gets the key, or a setting that depends on it.

# has_own_certificate OPTION...
has_own_certificate() {
    [ "$(postgres -C ssl "$@" 2> /dev/null)" = on ] || return 1
    [ "$(postgres -C ssl_cert_file "$@")" != server.crt ] ||
        [ -e "$(postgres -C data_directory "$@")/server.crt" ]
}

# prepare_tls DIRECTORY OPTION...: sets `tls_options`. The server only accepts a private key file, and
# the node can't know which user the entrypoint switches to. So that user makes a copy.
prepare_tls() {
    local file=$1/tls/server.pem
    if [ ! -e "$1/tls.pem" ] || has_own_certificate "${@:2}"; then return; fi
    (umask 077 && cat "$1/tls.pem" > "$file")
    # shellcheck disable=SC2034
    tls_options=(--ssl=on "--ssl-cert-file=$file" "--ssl-key-file=$file")
}
