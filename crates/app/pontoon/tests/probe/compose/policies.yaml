# One service for each restart policy.
x-base: &base {file: base.yaml, service: base}
services:
  default:
    extends: *base
    environment: {NAME: default}
  default-server:
    extends: *base
    environment: {NAME: default-server}
    ports: ["8001:8080"]
  never:
    extends: *base
    environment: {NAME: never}
    restart: "no"
  always:
    extends: *base
    environment: {NAME: always}
    restart: always
  unless-stopped:
    extends: *base
    environment: {NAME: unless-stopped}
    restart: unless-stopped
  on-failure:
    extends: *base
    environment: {NAME: on-failure}
    restart: on-failure
  twice:
    extends: *base
    environment: {NAME: twice}
    restart: on-failure:2
