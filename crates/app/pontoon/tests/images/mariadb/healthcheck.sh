#!/bin/bash
# Queries the server through its socket, with the account that the entry point has left in the data directory. As in
# the official image, each client is a child of this script.
set -eu
query() {
    mariadb --defaults-extra-file=/var/lib/mysql/.my-healthcheck.cnf --skip-ssl --batch --skip-column-names --execute "$1"
}
for check; do
    case $check in
        --connect) [ "$(query 'SELECT @@skip_networking')" = 0 ] ;;
        --innodb_initialized) query 'SHOW ENGINES' | grep -Eq '^InnoDB.(YES|DEFAULT)' ;;
        *) echo "unknown check: $check" >&2 && exit 1 ;;
    esac
done
