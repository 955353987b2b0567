# What all services have in common.
services:
  base:
    image: box:1
    command: sh /life/life.sh
    volumes: ["${LIFE}:/life:ro"]
    stop_grace_period: 1m
    deploy: {update_config: {monitor: 1ms}}
