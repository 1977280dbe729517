# Serves its edition at /, and at /cgi-bin/ledger what it gets from the ledger, through DNS and a cluster IP.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 12
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        matchLabelKeys: [pod-template-hash]
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: web
        image: images.example/busybox:1
        command:
        - sh
        - -ec
        - |
          mkdir -p /www/cgi-bin
          echo {{ .Values.edition }} >/www/index.html
          printf '#!/bin/sh\necho\nwget -qO- http://ledger.shop.svc.cluster.local./entry\n' >/www/cgi-bin/ledger
          chmod +x /www/cgi-bin/ledger
          echo serving the {{ .Values.edition }} edition
          # As the first process, it ignores SIGTERM, and serves until every node has dropped the endpoint.
          exec httpd -f -p 8080 -h /www
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 3, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec:
  minAvailable: 1
  selector: {matchLabels: {app: web}}
