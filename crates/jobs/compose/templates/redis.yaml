x-template:
  title: Redis
  description: A key-value store that writes each change to a volume.
  note: Apps that join the network STACK_default (pontoon deploy --network STACK_default) reach it at STACK_redis:6379. The password is in the variable REDIS_PASSWORD. To give an app a database of its own instead, run pontoon db add redis in the app's directory.
  variables:
    REDIS_PASSWORD: {kind: password, description: The password of all clients}

services:
  redis:
    image: redis:8.2
    user: redis
    environment:
      REDISCLI_AUTH: ${REDIS_PASSWORD:?}
    command: [sh, -c, 'exec redis-server --dir /data --appendonly yes --requirepass "$$REDISCLI_AUTH"']
    volumes:
      - data:/data
    healthcheck:
      test: [CMD-SHELL, redis-cli ping | grep -q PONG]
      interval: 2s
      start_period: 2m

volumes:
  data:
