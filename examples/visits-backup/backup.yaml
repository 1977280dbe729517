# Copies the database's volume to the restic repository that the Secret `restic` names.
apiVersion: batch/v1
kind: Job
metadata:
  name: backup
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: restic
        image: restic/restic:0.18.1
        command:
        - sh
        - -ec
        - |
          restic cat config >/dev/null 2>&1 || restic init
          restic backup --host visits /data
        envFrom:
        - secretRef: {name: restic}
        volumeMounts:
        - {name: data, mountPath: /data, readOnly: true}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: data-database-0}
