# shellcheck shell=sh
# Lets a user's tool wait for a server that is starting.

# wait_for_start COMMAND: waits up to 30 seconds while the command ends with `not_ready`.
wait_for_start() {
    deadline=
    while [ "$( ("$1") < /dev/null > /dev/null 2>&1 || echo $?)" = 75 ]; do
        [ -n "$deadline" ] || echo "waiting for the database to start" >&2
        deadline=${deadline:-$(($(date +%s) + 30))}
        [ "$(date +%s)" -lt "$deadline" ] || not_ready
        sleep 1
    done
}
