apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  # Each pod has a name of its own.
  clusterIP: None
  selector:
    app: {{ .Release.Name }}
  ports:
    - {name: redis, port: 6379}
