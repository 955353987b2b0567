# Fields that earlier releases accepted and ignored.
services:
  db:
    image: postgres:17
    restart: always
    cpu_shares: 2048
  setup:
    image: postgres:17
    network_mode: service:db
    restart: "no"
  exporter:
    image: exporter:1
    network_mode: service:db
    cpu_shares: 128
  web:
    image: web:1
    depends_on:
      db: {condition: service_started, restart: true}
