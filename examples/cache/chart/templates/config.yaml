apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  redis.conf: |
    dir /data
    pidfile /tmp/redis.pid
    {{- .Values.config | nindent 4 }}
  # Redis rewrites its settings, so it gets a copy, with the password and the pod's role.
  start.sh: |
    #!/bin/sh
    set -eu
    password=$(cat /etc/redis/secrets/password)
    {
        cat /etc/redis/redis.conf
        echo "requirepass $password"
        echo "masterauth $password"
        if [ "$POD_NAME" != {{ .Release.Name }}-0 ]; then
            echo "replicaof {{ .Release.Name }}-0.{{ .Release.Name }} 6379"
        fi
    } > /opt/redis/etc/redis.conf
    exec redis-server /opt/redis/etc/redis.conf
  ping.sh: |
    #!/bin/sh
    REDISCLI_AUTH=$(cat /etc/redis/secrets/password) redis-cli ping | grep -q PONG
