services:
  blog:
    image: blog:1
    deploy:
      labels:
        pontoon.io/ingress: blog.example.com:8080
        ingress.pontoon.io/compress: "true"
        ingress.pontoon.io/hsts: "true"
---
metadata:
  annotations:
    ingress.pontoon.io/compress: "true"
    ingress.pontoon.io/hsts: "true"
---
ingress.pontoon.io/basic-auth: ann:$apr1$saltsalt$Sc9gzqsLIvcjoTFi00qPP/
---
traefik.http.middlewares.staff.basicauth.users: ann:$apr1$saltsalt$Sc9gzqsLIvcjoTFi00qPP/
---
traefik.http.middlewares.sso.forwardauth.address: http://authelia:9091/api/authz/forward-auth
traefik.http.middlewares.sso.forwardauth.authResponseHeaders: Remote-User,Remote-Groups
---
nginx.ingress.kubernetes.io/auth-url: http://outpost.authentik.svc.cluster.local:9000/outpost.goauthentik.io/auth/nginx
nginx.ingress.kubernetes.io/auth-signin: https://app.example.com/outpost.goauthentik.io/start?rd=$escaped_request_uri
nginx.ingress.kubernetes.io/auth-response-headers: X-authentik-username,X-authentik-groups
nginx.ingress.kubernetes.io/auth-snippet: proxy_set_header X-Forwarded-Host $http_host;
---
ingress.pontoon.io/allowlist: 192.0.2.0/24, 2001:db8::/32
ingress.pontoon.io/denylist: 192.0.2.66
---
traefik.http.middlewares.office.ipallowlist.sourcerange: 192.0.2.0/24, 2001:db8::/32
---
traefik.http.middlewares.slow.ratelimit.average: "10"
traefik.http.middlewares.slow.ratelimit.burst: "50"
---
ingress.pontoon.io/redirect: https://new.example.com$request_uri permanent
---
traefik.http.middlewares.apex.redirectregex.regex: ^https://www\.(.*)
traefik.http.middlewares.apex.redirectregex.replacement: https://${1}
traefik.http.middlewares.apex.redirectregex.permanent: "true"
---
ingress.pontoon.io/hsts: max-age=63072000; includeSubDomains
ingress.pontoon.io/response-headers: |
  X-Frame-Options: DENY
  Cache-Control: public, max-age=300
  X-Powered-By:
ingress.pontoon.io/request-headers: "X-Tenant: blog"
---
traefik.http.middlewares.secure.headers.stsSeconds: "63072000"
traefik.http.middlewares.secure.headers.frameDeny: "true"
traefik.http.middlewares.secure.headers.customResponseHeaders.X-Powered-By: ""
traefik.http.middlewares.secure.headers.customRequestHeaders.X-Tenant: blog
---
nginx.ingress.kubernetes.io/configuration-snippet: |
  more_set_headers "X-Frame-Options: DENY";
  add_header Cache-Control "public, max-age=300" always;
  proxy_set_header X-Site $host;
---
ingress.pontoon.io/compress: "true"
---
traefik.http.middlewares.small.compress: "true"
---
ingress.pontoon.io/error-page: <h1>We'll be right back</h1><p>Error {status}</p>
---
traefik.http.middlewares.pages.errors.service: pages
traefik.http.middlewares.pages.errors.query: /{status}.html
traefik.http.middlewares.pages.errors.status: 404,500-599
---
nginx.ingress.kubernetes.io/default-backend: pages
nginx.ingress.kubernetes.io/custom-http-errors: 404,503
---
ingress.pontoon.io/maintenance: Back at 14:00 UTC.
ingress.pontoon.io/maintenance-page: <h1>We're upgrading</h1><p>{message}</p>
ingress.pontoon.io/maintenance-allowlist: 192.0.2.0/24
