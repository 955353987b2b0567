version: "3.8"
services:
  db:
    image: registry.example:5000/bb:1
    command: serve
    stop_grace_period: 1s
  app:
    image: registry.example:5000/bb:1
    command: serve
    environment: ["DB=db"]
    stop_grace_period: 1s
    healthcheck: {test: ["CMD", "true"], interval: 1s, retries: 2}
