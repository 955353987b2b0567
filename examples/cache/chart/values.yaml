image: redis:8.2
# The first pod is the primary, and the others are its replicas.
pods: 2
storage: 1Gi
networkPolicy:
  enabled: true
  # With false, only pods with the label RELEASE-client=true can connect.
  allowExternal: true
# Lines of redis.conf.
config: |
  appendonly yes
  appendfsync always
  maxmemory 100mb
  repl-diskless-sync-delay 0
