# Files and hooks across restarts. Each service has a volume, so its old replica stops before the new one starts.
x-base: &base {file: base.yaml, service: base}
services:
  files:
    extends: *base
    environment: {NAME: files, PLACES: /tmp /named /anonymous /tmpfs /dev/shm}
    restart: always
    volumes: [named:/named, /anonymous]
    tmpfs: [/tmpfs]
  hooks:
    extends: *base
    environment: {NAME: hooks}
    restart: always
    volumes: [hooks:/data]
    post_start: [{command: sh -c 'until test -e /dev/shm/started; do sleep 0.1; done; sh /life/life.sh note post_start'}]
    pre_stop: [{command: sh /life/life.sh note pre_stop}]
  shared:
    extends: *base
    environment: {NAME: shared, PLACES: /tmp /tmpfs /dev/shm}
    restart: always
    volumes: [shared:/data]
    tmpfs: [/tmpfs]
  sidecar: {image: "box:1", command: sleep 3600, init: true, network_mode: "service:shared"}
volumes: {named: {}, hooks: {}, shared: {}}
