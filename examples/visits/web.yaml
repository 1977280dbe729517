# Three web servers that count visits in the database. The page is a script, so there is no image to build.
apiVersion: v1
kind: ConfigMap
metadata:
  name: web
data:
  index.cgi: |
    #!/bin/sh
    # Redis replies with a line such as ":42".
    count=$(printf 'INCR visits\r\nQUIT\r\n' | nc -w 5 database 6379 | tr -d '\r' | sed -n 's/^://p')

    if [ -n "$count" ]; then
        printf 'Content-Type: text/plain\r\n\r\nVisit %s, served by %s\n' "$count" "$(hostname)"
    else
        printf 'Status: 503 Service Unavailable\r\n\r\nThe database does not answer.\n'
    fi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        # While a node is down, the other two run all three replicas.
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app: web}
      # As a container's first process, httpd ignores SIGTERM. It finishes its requests in this time.
      terminationGracePeriodSeconds: 2
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      containers:
      - name: httpd
        image: busybox:1.37
        command: [httpd, -f, -p, "8080", -h, /www]
        readinessProbe:
          tcpSocket: {port: 8080}
          periodSeconds: 2
        volumeMounts:
        - {name: scripts, mountPath: /www/cgi-bin}
      volumes:
      - name: scripts
        configMap: {name: web, defaultMode: 0555}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: web
spec:
  minAvailable: 2
  selector:
    matchLabels: {app: web}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector: {app: web}
  ports:
  - {port: 80, targetPort: 8080}
---
# docs/guide/application.md creates the Secret.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  tls:
  - hosts: [visits.example.com]
    secretName: visits-tls
  rules:
  - host: visits.example.com
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: web
            port: {number: 80}
