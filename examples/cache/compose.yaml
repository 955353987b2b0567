x-redis: &redis
  image: redis:8.2
  restart: unless-stopped
  user: redis
  read_only: true
  cap_drop: [ALL]
  configs:
    - source: redis
      target: /usr/local/etc/redis/redis.conf
  secrets: [password]
  healthcheck:
    test: [CMD-SHELL, 'REDISCLI_AUTH=$$(cat /run/secrets/password) redis-cli ping | grep -q PONG']
    interval: 2s
    start_period: 2m

services:
  primary:
    <<: *redis
    command:
      - sh
      - -c
      - exec redis-server /usr/local/etc/redis/redis.conf --requirepass "$$(cat /run/secrets/password)"
    volumes:
      - data:/data
    deploy:
      placement:
        constraints: [node.labels.data == true]

  # It has no volume of its own: after a restart it copies the primary's data again.
  replica:
    <<: *redis
    command:
      - sh
      - -c
      - |
        password=$$(cat /run/secrets/password)
        exec redis-server /usr/local/etc/redis/redis.conf --requirepass "$$password" \
          --replicaof primary 6379 --masterauth "$$password"
    depends_on: [primary]

configs:
  redis:
    file: ./redis.conf

secrets:
  password:
    file: ./password.txt

volumes:
  data:
