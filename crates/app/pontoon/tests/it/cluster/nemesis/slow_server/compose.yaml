# Each writer is one client that never reconnects, so its container exits when its session ends.
x-writer: &writer
  restart: always
  entrypoint: [bash, -ec]
  deploy: {update_config: {monitor: 1ms}}

x-postgres-writer: &postgres-writer
  <<: *writer
  image: client:postgres
  tmpfs: [/var/lib/postgresql/data]
  command:
    - |
      until psql "$$URL" -c 'create table if not exists writes (n int)'; do sleep 1; done
      exec psql "$$URL" -q -v ON_ERROR_STOP=1 < <(while sleep 0.5; do echo 'insert into writes values (1);'; done)

services:
  # This health check has the usual form, but it times out and runs out of retries in any stall.
  own:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: k3jh45kjh345}
    labels: {pontoon.io/backup-dump: postgres}
    healthcheck:
      test: [CMD-SHELL, pg_isready -h 127.0.0.1 -U postgres || exit 1]
      interval: 2s
      timeout: 2s
      retries: 2
      start_period: 10m
      start_interval: 1s
    volumes: ["data:/var/lib/postgresql/data"]
    deploy: {update_config: {monitor: 1ms}}

  writer-own:
    <<: *postgres-writer
    environment: {URL: "postgresql://postgres:k3jh45kjh345@own/postgres"}

  writer-postgres:
    <<: *postgres-writer
    environment: {URL: $POSTGRES_URL}

  writer-mariadb:
    <<: *writer
    image: client:mariadb
    tmpfs: [/var/lib/mysql]
    command:
      - |
        IFS=':/@' read -r _ _ _ user password host _ <<< "$$MARIADB_URL"
        client=(mariadb --skip-reconnect --host "$$host" --user "$$user" --password="$$password" app)
        until "$${client[@]}" -e 'create table if not exists writes (n int)'; do sleep 1; done
        exec "$${client[@]}" < <(while sleep 0.5; do echo 'insert into writes values (1);'; done)

  writer-redis:
    <<: *writer
    image: client:redis
    tmpfs: [/data]
    command:
      - |
        until redis-cli -e -u "$$REDIS_URL" ping; do sleep 1; done
        exec redis-cli -u "$$REDIS_URL" -r -1 -i 0.5 incr writes > /dev/null

volumes:
  data:
