apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      containers:
      - name: web
        image: localhost/env:15
        args: [sh, -c, "cd /tmp; echo page of NAME >index.html; exec busybox httpd -f -p 8080"]
---
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec: {selector: {app: NAME}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME}
spec:
  rules:
  - host: NAME.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: NAME, port: {number: 8080}}}}]}
