apiVersion: apps/v1
kind: Deployment
metadata: {name: argo}
spec:
  selector: {matchLabels: {app: argo}}
  template:
    metadata: {labels: {app: argo}}
    spec:
      serviceAccountName: gitops-agent
      containers:
      - name: agent
        image: localhost/argo:15
        args: [/repository, --resync-seconds=3]
        volumeMounts: [{name: repository, mountPath: /repository, readOnly: true}]
      volumes: [{name: repository, hostPath: {path: REPOSITORY}}]
