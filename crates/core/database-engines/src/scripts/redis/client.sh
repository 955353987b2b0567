# shellcheck shell=sh disable=SC2154
# The interactive client, and exports.

# If the password is only in the server's settings, the user can type AUTH.
open_client() {
    wait_for_start try_logins
    try_logins || true
    exec "$cli" "$@"
}

# The client reports its progress on standard error, which only matters after a failure.
export_dump() {
    connect
    { why=$("$cli" --rdb - 2>&1 >&3) || { echo "$why" >&2 && exit 1; }; } 3>&1
}

export_for_clone() { export_dump; }
