# shellcheck shell=sh disable=SC2154
# Connects to the server in the official Redis or Valkey image. The client exits with 0 after most
# errors, so these functions check its output.

cli=$(command -v "$0-cli" || echo redis-cli)

# try_login PASSWORD: as the default user.
try_login() {
    unset REDISCLI_AUTH VALKEYCLI_AUTH
    if [ -n "$1" ]; then export REDISCLI_AUTH="$1"; fi
    case $("$cli" ping 2>&1) in
        PONG) ;;
        *NOAUTH* | *WRONGPASS* | *'AUTH failed'* | *NOPERM*) return 1 ;;
        *) not_ready ;;
    esac
}

try_logins() {
    configured=$(setting REDIS_PASSWORD VALKEY_PASSWORD REDISCLI_AUTH VALKEYCLI_AUTH)
    if [ -n "$admin_password" ] && try_login "$admin_password"; then return; fi
    try_login "$configured" || try_login ''
}

connect() {
    try_logins || refuse "cannot log in to the database; set REDIS_PASSWORD on its service"
}

# Runs a command that returns OK.
must() {
    reply=$("$cli" "$@" 2>&1) || true
    case $reply in
        OK*) ;;
        *) echo "$reply" >&2 && exit 1 ;;
    esac
}

# info NAME: a field of INFO.
info() { "$cli" info | tr -d '\r' | sed -n "s/^$1://p"; }
