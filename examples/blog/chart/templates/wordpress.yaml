apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  type: NodePort
  selector:
    app: {{ .Release.Name }}
  ports:
    - port: 80
      nodePort: {{ .Values.wordpress.nodePort }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  php.ini: {{ .Values.wordpress.config | quote }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-content
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: {{ .Values.wordpress.storage }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
  {{- with .Values.wordpress.host }}
  annotations:
    pontoon.io/ingress: {{ printf "%s:80" . | quote }}
  {{- end }}
spec:
  # One pod at a time has the claim.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      app: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app: {{ .Release.Name }}
      annotations:
        # New settings replace the pod.
        checksum/config: {{ .Values.wordpress.config | sha256sum }}
    spec:
      containers:
        - name: wordpress
          image: {{ .Values.wordpress.image }}
          env:
            - name: WORDPRESS_DB_HOST
              value: {{ .Release.Name }}-db
            - {name: WORDPRESS_DB_USER, value: wordpress}
            - name: WORDPRESS_DB_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ .Release.Name }}
                  key: password
          readinessProbe:
            tcpSocket: {port: 80}
            periodSeconds: 2
          volumeMounts:
            - {name: content, mountPath: /var/www/html/wp-content}
            - {name: site, mountPath: /var/www/html}
            - {name: config, mountPath: /usr/local/etc/php/conf.d/blog.ini, subPath: php.ini}
      volumes:
        - name: content
          persistentVolumeClaim:
            claimName: {{ .Release.Name }}-content
        - name: site
          emptyDir: {}
        - name: config
          configMap:
            name: {{ .Release.Name }}
