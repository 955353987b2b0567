x-template:
  title: Miniflux
  description: A feed reader with PostgreSQL.
  note: Sign in as admin. The password is in the variable ADMIN_PASSWORD.
  variables:
    HOST: {kind: host, description: The name of the site}
    ADMIN_PASSWORD: {kind: password, description: The first password of the user admin}
    DB_PASSWORD: {kind: password, description: The password of the database}

services:
  app:
    image: miniflux/miniflux:2.3.3
    x-ports: ["${HOST:?}:8080/https"]
    environment:
      BASE_URL: https://${HOST:?}/
      DATABASE_URL: postgres://miniflux:${DB_PASSWORD:?}@db/miniflux?sslmode=disable
      RUN_MIGRATIONS: 1
      CREATE_ADMIN: 1
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD: ${ADMIN_PASSWORD:?}
    depends_on:
      db:
        condition: service_healthy
    healthcheck:
      test: [CMD, /usr/bin/miniflux, -healthcheck, auto]
      interval: 2s
      start_period: 2m

  db:
    image: postgres:17
    shm_size: 128mb
    environment:
      POSTGRES_USER: miniflux
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    labels:
      pontoon.io/backup-dump: postgres
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      # Over TCP: while the image creates the database, a temporary server answers on the socket.
      test: [CMD-SHELL, pg_isready --host 127.0.0.1 --username $$POSTGRES_USER]
      interval: 2s
      start_period: 2m

volumes:
  db:
