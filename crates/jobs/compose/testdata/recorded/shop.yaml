version: "3.8"
services:
  db:
    image: registry.example:5000/bb:1
    command: serve
    environment: {PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ["data:/data"]
    networks: [back]
    stop_grace_period: 1s
  web:
    image: registry.example:5000/bb:1
    command: serve
    ports: ["8080:80"]
    configs:
      - source: page
        target: /www/index.html
    networks: [front, back]
    depends_on: [db]
    stop_grace_period: 1s
    deploy:
      replicas: 2
      labels: {traefik.enable: "true"}
      resources:
        limits: {cpus: "0.50", memory: 64M}
        reservations: {memory: 16M}
      update_config: {parallelism: 1, delay: 1s, order: start-first}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3}
      placement:
        constraints: [node.role == manager]
networks:
  front:
  back: {internal: true}
volumes:
  data:
secrets:
  password: {file: ./password.txt}
configs:
  page: {file: ./page.html}
