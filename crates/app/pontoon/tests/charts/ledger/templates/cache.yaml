apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cache
  annotations: {pontoon.io/backup: "false"}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Mi}}
---
apiVersion: v1
kind: Pod
metadata:
  name: cache
  labels: {app: cache}
spec:
  nodeSelector: {role: shop}
  containers:
    - name: cache
      image: box:1
      command: [sleep, "3600"]
      volumeMounts: [{name: cache, mountPath: /cache}]
  volumes: [{name: cache, persistentVolumeClaim: {claimName: cache}}]
