#!/bin/sh
# As root, becomes the user redis, with no way to regain a privilege. Any other user stays who it is.
set -eu
case $1 in -* | *.conf) set -- redis-server "$@" ;; esac
if [ "$1" = redis-server ] && [ "$(id -u)" = 0 ]; then
    # Like the official image of Redis 8, this leaves the owners alone if the directory has any other file.
    others=$(find . -mindepth 1 -maxdepth 1 ! -name '*.rdb' ! -name appendonlydir)
    [ -n "$others" ] || chown -R redis .
    set -- setpriv --reuid redis --regid redis --clear-groups --no-new-privs --bounding-set -all "$@"
fi
umask 077
exec "$@"
