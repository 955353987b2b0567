name: blog

services:
  wordpress:
    image: wordpress:7.1
    restart: unless-stopped
    ports:
      - "8081:80"
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - content:/var/www/html/wp-content
      - site:/var/www/html
      - ./php.ini:/usr/local/etc/php/conf.d/blog.ini:ro
    depends_on:
      db:
        condition: service_healthy
    deploy: &on-the-data-node
      placement:
        constraints: [node.labels.data == true]

  db:
    image: mariadb:11.8
    restart: unless-stopped
    command: --max-allowed-packet=64M
    environment:
      MARIADB_RANDOM_ROOT_PASSWORD: 1
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 2s
      start_period: 2m
    deploy: *on-the-data-node

secrets:
  password:
    file: ./password.txt

volumes:
  content:
  site:
  db:
