name: feeds

services:
  proxy:
    image: nginx:1.30
    restart: unless-stopped
    ports:
      - "8080:80"
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
    networks: [front]
    depends_on:
      app:
        condition: service_healthy
    deploy: &on-the-data-node
      placement:
        constraints: [node.labels.data == true]

  app:
    image: miniflux/miniflux:2.3.3
    restart: unless-stopped
    environment:
      DATABASE_URL: postgres://miniflux:${DB_PASSWORD:?set it in .env}@db/miniflux?sslmode=disable
      RUN_MIGRATIONS: 1
      CREATE_ADMIN: 1
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD: ${ADMIN_PASSWORD:?set it in .env}
    networks: [front, back]
    depends_on:
      db:
        condition: service_healthy
    healthcheck:
      test: [CMD, /usr/bin/miniflux, -healthcheck, auto]
      interval: 2s
      start_period: 2m

  db:
    image: postgres:17
    restart: unless-stopped
    shm_size: 128mb
    environment:
      POSTGRES_USER: miniflux
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes:
      - db:/var/lib/postgresql/data
    networks: [back]
    healthcheck:
      # Over TCP: while the image creates the database, a temporary server answers on the socket.
      test: [CMD-SHELL, pg_isready --host 127.0.0.1 --username $$POSTGRES_USER]
      interval: 2s
      start_period: 2m
    deploy: *on-the-data-node

networks:
  front:
  back:
    internal: true

volumes:
  db:
