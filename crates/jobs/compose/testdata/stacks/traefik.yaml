version: "3.8"

services:
  traefik:
    image: traefik:v3.1
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=proxy
      - --entryPoints.web.address=:80
      - --entryPoints.websecure.address=:443
      - --certificatesResolvers.le.acme.email=${ACME_EMAIL:?set your address}
      - --certificatesResolvers.le.acme.storage=/letsencrypt/acme.json
    ports:
      - target: 80
        published: 80
        protocol: tcp
        mode: host
      - target: 443
        published: 443
        protocol: tcp
        mode: host
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - letsencrypt:/letsencrypt
    networks:
      - proxy
    deploy:
      mode: global
      placement:
        constraints:
          - node.role == manager
      labels:
        - traefik.enable=true
        - traefik.http.routers.dashboard.rule=Host(`traefik.${DOMAIN:-example.com}`)
        - traefik.http.routers.dashboard.service=api@internal
        - traefik.http.services.dummy.loadbalancer.server.port=9999

  whoami:
    image: traefik/whoami
    networks:
      - proxy
    deploy:
      replicas: 3
      labels:
        traefik.enable: "true"
        traefik.http.routers.whoami.rule: Host(`whoami.${DOMAIN:-example.com}`) && PathPrefix(`/`)
        traefik.http.services.whoami.loadbalancer.server.port: 80

networks:
  proxy:
    driver: overlay
    attachable: true
    name: proxy

volumes:
  letsencrypt:
