wordpress:
  image: wordpress:7.1
  nodePort: 30081
  # Every node also serves https://HOST.
  host: ""
  storage: 1Gi
  # Lines of php.ini.
  config: |
    expose_php = Off
    upload_max_filesize = 64M
    post_max_size = 64M

db:
  image: mariadb:11.8
  storage: 1Gi
  # Lines of my.cnf.
  config: |
    [mariadbd]
    max_allowed_packet = 64M
