x-template:
  title: PostgreSQL
  description: A database with its data in a volume.
  note: Apps that join the network STACK_default (pontoon deploy --network STACK_default) reach it at STACK_postgres:5432. The password is in the variable POSTGRES_PASSWORD. To give an app a database of its own instead, run pontoon db add postgres in the app's directory.
  variables:
    POSTGRES_USER: {description: The user and the name of the database, default: app}
    POSTGRES_PASSWORD: {kind: password, description: The user's password}

services:
  postgres:
    image: postgres:17
    shm_size: 128mb
    environment:
      POSTGRES_USER: ${POSTGRES_USER:?}
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    labels:
      pontoon.io/backup-dump: postgres
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      # Over TCP: while the image creates the database, a temporary server answers on the socket.
      test: [CMD-SHELL, pg_isready --host 127.0.0.1 --username $$POSTGRES_USER]
      interval: 2s
      start_period: 2m

volumes:
  data:
