image: redis:8.2
# The first pod is the primary, and the others are its replicas.
pods: 2
storage: 1Gi
# Lines of redis.conf.
config: |
  appendonly yes
  appendfsync always
  maxmemory 100mb
  repl-diskless-sync-delay 0
