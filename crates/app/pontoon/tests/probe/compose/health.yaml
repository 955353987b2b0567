# Services whose health check starts to fail, and a client.
x-base: &base {file: base.yaml, service: base}
x-check: &check {test: sh /life/life.sh health, interval: 500ms, timeout: 1m, retries: 2}
services:
  volume:
    extends: *base
    environment: {NAME: volume, REPORT_FAILURES: 8}
    restart: always
    healthcheck: *check
    volumes: [data:/data]
    ports: ["8002:8080"]
  never:
    extends: *base
    environment: {NAME: never, REPORT_FAILURES: 8}
    restart: "no"
    healthcheck: *check
    ports: ["8003:8080"]
  stateless:
    extends: *base
    environment: {NAME: stateless}
    restart: always
    healthcheck: *check
    ports: ["8004:8080"]
  pair:
    extends: *base
    environment: {NAME: pair}
    restart: always
    healthcheck: *check
    scale: 2
  client:
    extends: *base
    environment: {NAME: client}
volumes: {data: {}}
