# The features that several services, or Pontoon's labels, are needed for.
services:
  front:
    image: nginx
    x-ports: ["Shop.example:80", "shop.example/api:81/http", "9000:90/udp@host"]
    depends_on: [web]
    volumes: ["./html:/html:ro", "./page.html:/page.html"]
    deploy:
      labels:
        pontoon.io/ingress: "b.example:80, a.example:80"
        pontoon.io/autoscale: min=1,max=3,cpu=200m
        pontoon.drain-timeout: 90s
        pontoon.wait-for-node: "false"
      update_config: {monitor: 0s, delay: 1s}
  web:
    image: web
    expose: [8000]
    environment: {URL: "db://${DB_ROOT_PASSWORD}@db"}
    command: serve ${FROM_SHELL}
    privileged: true
    configs: [hidden]
    volumes: ["./html:/html:ro", "data:/data"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-pre_deploy: {command: prepare, user: "5"}
    deploy: {rollback_config: {parallelism: 0}, placement: {max_replicas_per_node: 0}}
  side.car:
    image: side
    network_mode: service:web
    environment: [FROM_SHELL]
    devices: [/dev/net/tun]
    secrets: [key]
    mem_limit: 64m
    stop_grace_period: 1m
    logging: {options: {max-size: 1m}}
    volumes: ["./html:/html:ro", "data:/data", /anonymous]
  migrate: {image: web, network_mode: none}
  worker: {image: web, restart: on-failure, scale: 200}
  once: {image: web, deploy: {mode: global-job}}
  nightly:
    image: web
    deploy:
      mode: replicated-job
      labels: {pontoon.schedule: "0 3 * * *", pontoon.timezone: UTC}
  unused: {image: web, profiles: [debug]}
volumes:
  data: {labels: {pontoon.io/backup: "false"}}
secrets:
  key: {environment: FROM_SHELL, template_driver: golang}
configs:
  hidden: {content: "is ${FROM_SHELL}"}
