apiVersion: v1
kind: Namespace
metadata: {name: NAME}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: saved, namespace: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: saved, namespace: NAME}
spec:
  selector: {matchLabels: {app: saved}}
  template:
    metadata: {labels: {app: saved}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: localhost/env:15
        args: [sleep, infinity]
        volumeMounts: [{name: claim, mountPath: /data/claim}, {name: scratch, mountPath: /data/scratch}]
      volumes: [{name: claim, persistentVolumeClaim: {claimName: saved}}, {name: scratch, emptyDir: {}}]
