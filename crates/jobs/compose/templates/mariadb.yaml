x-template:
  title: MariaDB
  description: A database for programs that expect MySQL, with its data in a volume.
  note: Apps that join the network STACK_default (pontoon deploy --network STACK_default) reach it at STACK_mariadb:3306. The password is in the variable MARIADB_PASSWORD. To give an app a database of its own instead, run pontoon db add mariadb in the app's directory.
  variables:
    MARIADB_USER: {description: The user and the name of the database, default: app}
    MARIADB_PASSWORD: {kind: password, description: The user's password}
    MARIADB_ROOT_PASSWORD: {kind: password, description: The password of root}

services:
  mariadb:
    image: mariadb:11.8
    environment:
      MARIADB_DATABASE: ${MARIADB_USER:?}
      MARIADB_USER: ${MARIADB_USER:?}
      MARIADB_PASSWORD: ${MARIADB_PASSWORD:?}
      MARIADB_ROOT_PASSWORD: ${MARIADB_ROOT_PASSWORD:?}
    labels:
      pontoon.io/backup-dump: mariadb
    volumes:
      - data:/var/lib/mysql
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 2s
      start_period: 2m

volumes:
  data:
