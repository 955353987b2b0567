#!/bin/sh
# life.sh [health | note TEXT]: the program of the services in this directory, their health check, and their hooks.
# It reports events to the pipe /life/events, and runs the commands from the pipe /life/$NAME. Pipes work in a read-only mount, so they
# don't count as writable data.

note() {
    echo "$NAME $*" > /life/events
}

# Fails while /tmp/sick exists. Reports failure number $REPORT_FAILURES, which is far more than `retries` allows.
check_health() {
    [ -e /tmp/sick ] || exit 0
    echo >> /tmp/failures
    [ "$(wc -l < /tmp/failures)" != "${REPORT_FAILURES:-}" ] || note "failed $REPORT_FAILURES checks"
    exit 1
}

# Reports which directories in $PLACES still have the file from an earlier start.
note_start() {
    kept=
    for place in ${PLACES:-}; do
        [ ! -e "$place/mark" ] || kept="$kept $place"
        touch "$place/mark"
    done
    note "start${kept:+ with$kept}"
}

case ${1:-} in
health) check_health ;;
note) note "$2"; exit ;;
esac

for signal in TERM QUIT USR1; do
    # shellcheck disable=SC2064 # Each trap names its own signal.
    trap "note $signal; ${ON_STOP:-exit 143}" "$signal"
done
rm -f /tmp/sick
mkdir -p /tmp/www
echo reachable > /tmp/www/index.html
httpd -p 8080 -h /tmp/www
exec 3<> "/life/$NAME"
note_start
touch /dev/shm/started
while true; do
    # One read takes a whole command, even if several replicas wait for it. Signals interrupt `wait`.
    dd bs=4096 count=1 <&3 > /tmp/command 2> /dev/null &
    wait $! && eval "$(cat /tmp/command)"
done
