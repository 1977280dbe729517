# Redis on a volume. With the default StorageClass, the volume and its pod stay on one node.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: database
spec:
  serviceName: database
  selector:
    matchLabels: {app: database}
  template:
    metadata:
      labels: {app: database}
    spec:
      containers:
      - name: redis
        image: redis:7.2
        # Each write is on the disk before Redis acknowledges it.
        args: [--dir, /data, --appendonly, "yes", --appendfsync, always, --protected-mode, "no"]
        readinessProbe:
          tcpSocket: {port: 6379}
          periodSeconds: 2
        volumeMounts:
        - {name: data, mountPath: /data}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 100Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: database
spec:
  selector: {app: database}
  ports:
  - port: 6379
---
# Redis has no password here, so other pods than the web servers must not reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: database
spec:
  podSelector:
    matchLabels: {app: database}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: web}
