x-template:
  title: WordPress
  description: A blog with MariaDB.
  note: Open the site now and finish the installation, because the first visitor becomes its administrator.
  variables:
    HOST: {kind: host, description: The name of the site}
    DB_PASSWORD: {kind: password, description: The password of the database}

services:
  wordpress:
    image: wordpress:7.1
    x-ports: ["${HOST:?}:80/https"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD:?}
    volumes:
      - site:/var/www/html
    depends_on:
      db:
        condition: service_healthy

  db:
    image: mariadb:11.8
    environment:
      MARIADB_RANDOM_ROOT_PASSWORD: 1
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: ${DB_PASSWORD:?}
    labels:
      # The preset `mariadb` would need the password of root. Only the tables of InnoDB, the default, are of one moment.
      pontoon.io/backup-dump: MYSQL_PWD=$$MARIADB_PASSWORD mariadb-dump --user wordpress --single-transaction --routines --events --hex-blob wordpress
      pontoon.io/backup-load: MYSQL_PWD=$$MARIADB_PASSWORD mariadb --user wordpress wordpress
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 2s
      start_period: 2m

volumes:
  site:
  db:
