apiVersion: apps/v1
kind: DaemonSet
metadata: {name: resident}
spec:
  selector: {matchLabels: {app: resident}}
  template:
    metadata: {labels: {app: resident}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: sleep
          image: busybox
          imagePullPolicy: Never
          command: [sleep, "1000000"]
          readinessProbe: {exec: {command: [sleep, "0"]}, periodSeconds: 1, timeoutSeconds: 20}
