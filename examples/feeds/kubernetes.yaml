# Needs the Secret `feeds`, with the keys `db-password` and `admin-password`.
apiVersion: v1
kind: Service
metadata:
  name: feeds-db
spec:
  selector: {app: feeds-db}
  ports:
    - port: 5432
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: feeds-db
spec:
  serviceName: feeds-db
  selector:
    matchLabels: {app: feeds-db}
  template:
    metadata:
      labels: {app: feeds-db}
    spec:
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: POSTGRES_USER, value: miniflux}
            - {name: POSTGRES_PASSWORD_FILE, value: /etc/feeds/db-password}
          readinessProbe:
            exec:
              # Over TCP: while the image creates the database, a temporary server answers on the socket.
              command: [pg_isready, --host, 127.0.0.1, --username, miniflux]
            periodSeconds: 2
          volumeMounts:
            # PostgreSQL wants an empty directory, and the root of a disk has lost+found.
            - {name: data, mountPath: /var/lib/postgresql/data, subPath: postgres}
            - {name: shm, mountPath: /dev/shm}
            - {name: secrets, mountPath: /etc/feeds, readOnly: true}
      volumes:
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 128Mi}
        - name: secrets
          secret:
            secretName: feeds
            items:
              - {key: db-password, path: db-password}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: feeds-app
spec:
  selector: {app: feeds-app}
  ports:
    - {port: 8080, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: feeds-app
spec:
  selector:
    matchLabels: {app: feeds-app}
  template:
    metadata:
      labels: {app: feeds-app}
    spec:
      initContainers:
        # Miniflux ends if it finds no database, and each restart would come later.
        - name: wait-for-db
          image: postgres:17
          command: [sh, -c, "until pg_isready --host feeds-db; do sleep 1; done"]
      containers:
        - name: miniflux
          image: miniflux/miniflux:2.3.3
          env:
            - name: DB_PASSWORD
              valueFrom:
                secretKeyRef: {name: feeds, key: db-password}
            - name: DATABASE_URL
              value: postgres://miniflux:$(DB_PASSWORD)@feeds-db/miniflux?sslmode=disable
            - {name: RUN_MIGRATIONS, value: "1"}
            - {name: CREATE_ADMIN, value: "1"}
            - {name: ADMIN_USERNAME, value: admin}
            - name: ADMIN_PASSWORD
              valueFrom:
                secretKeyRef: {name: feeds, key: admin-password}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /healthcheck, port: http}
            periodSeconds: 2
          securityContext:
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: feeds-proxy
data:
  nginx.conf: |
    user nginx;
    worker_processes 2;

    events {}

    http {
        server_tokens off;

        server {
            listen 80;

            location / {
                # A Service keeps its address, so nginx needs no resolver.
                proxy_pass http://feeds-app:8080;
                proxy_connect_timeout 5s;
                proxy_set_header Host $http_host;
                proxy_set_header X-Forwarded-For $remote_addr;
            }
        }
    }
---
apiVersion: v1
kind: Service
metadata:
  name: feeds
spec:
  type: NodePort
  selector: {app: feeds-proxy}
  ports:
    - {port: 80, nodePort: 30080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: feeds-proxy
spec:
  replicas: 2
  selector:
    matchLabels: {app: feeds-proxy}
  template:
    metadata:
      labels: {app: feeds-proxy}
    spec:
      containers:
        - name: nginx
          image: nginx:1.30
          readinessProbe:
            tcpSocket: {port: 80}
            periodSeconds: 2
          volumeMounts:
            - {name: config, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}
      volumes:
        - name: config
          configMap: {name: feeds-proxy}
