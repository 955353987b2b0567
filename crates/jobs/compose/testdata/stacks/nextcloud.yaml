x-app: &app
  image: nextcloud:${NEXTCLOUD_TAG:-29}-apache
  restart: unless-stopped
  volumes:
    - nextcloud:/var/www/html:z
  networks: [default, proxy]
  depends_on:
    db:
      condition: service_healthy
    redis:
      condition: service_started

services:
  db:
    image: mariadb:10.11
    container_name: nextcloud-db
    command: --transaction-isolation=READ-COMMITTED --log-bin=binlog --binlog-format=ROW
    restart: unless-stopped
    volumes:
      - db:/var/lib/mysql
    environment:
      MARIADB_ROOT_PASSWORD_FILE: /run/secrets/db_root
      MARIADB_AUTO_UPGRADE: 1
      MARIADB_DISABLE_UPGRADE_BACKUP: true
    secrets: [db_root]
    healthcheck:
      test: healthcheck.sh --connect --innodb_initialized
      interval: 10s
      retries: 6
      start_period: 30s

  redis:
    image: redis:alpine
    restart: unless-stopped
    sysctls:
      net.core.somaxconn: 1024

  app:
    <<: *app
    ports:
      - 127.0.0.1:8080:80
    environment:
      MYSQL_HOST: nextcloud-db
      REDIS_HOST: redis

  cron:
    <<: *app
    entrypoint: /cron.sh

secrets:
  db_root:
    environment: DB_ROOT_PASSWORD

networks:
  proxy:
    driver: bridge

volumes:
  db:
  nextcloud:
