apiVersion: v1
kind: ConfigMap
metadata: {name: released}
data:
  round: {{ .Values.round }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: released}
spec:
  selector: {matchLabels: {app: released}}
  template:
    metadata:
      labels:
        app: released
        round: {{ .Values.round }}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "localhost/env:15", args: [sleep, infinity]}]
