apiVersion: v1
kind: Pod
metadata: {name: s3, labels: {app: s3}}
spec:
  # SeaweedFS would take the variable S3_PORT for a flag.
  enableServiceLinks: false
  containers:
  - name: s3
    image: localhost/weed:15
    args: [server, -dir=/data, -ip=127.0.0.1, -ip.bind=0.0.0.0, -s3, -master.telemetry=false,
           -master.volumeSizeLimitMB=64, -volume.max=30, -volume.minFreeSpace=0]
    env: [{name: AWS_ACCESS_KEY_ID, value: id}, {name: AWS_SECRET_ACCESS_KEY, value: not-a-secret}]
    readinessProbe: {tcpSocket: {port: 8333}, periodSeconds: 1}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, emptyDir: {}}]
---
apiVersion: v1
kind: Service
metadata: {name: s3}
spec: {selector: {app: s3}, ports: [{port: 8333}]}
