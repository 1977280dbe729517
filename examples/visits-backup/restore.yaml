# Fills a new claim from the latest backup. The StatefulSet takes over a claim of this name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-database-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Mi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: restore
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: restic
        image: restic/restic:0.18.1
        args: [restore, "latest:/data", --host, visits, --target, /data, --verify]
        envFrom:
        - secretRef: {name: restic}
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: data-database-0}
