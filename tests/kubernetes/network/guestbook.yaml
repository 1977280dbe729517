# A web server that writes to a Redis leader and reads from its follower. Each has a machine of its own.
apiVersion: v1
kind: Pod
metadata: {name: leader, labels: {role: leader}}
spec:
  nodeName: far
  containers: [{name: c, image: "redis:7", args: [--protected-mode, "no", --repl-diskless-sync-delay, "0"]}]
---
apiVersion: v1
kind: Service
metadata: {name: leader}
spec: {selector: {role: leader}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Pod
metadata: {name: follower, labels: {role: follower}}
spec:
  nodeName: right
  containers: [{name: c, image: "redis:7", args: [--protected-mode, "no", --replicaof, leader, "6379"]}]
---
apiVersion: v1
kind: Service
metadata: {name: follower}
spec: {selector: {role: follower}, ports: [{port: 6379}], ipFamilies: [IPv6], sessionAffinity: ClientIP}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: frontend}
data:
  book: |
    #!/bin/sh
    echo
    [ -z "$QUERY_STRING" ] || redis-cli -h leader sadd guests "$QUERY_STRING" >/dev/null
    redis-cli -h follower sort_ro guests alpha
  client: |
    #!/bin/sh
    echo
    echo "$REMOTE_ADDR"
---
apiVersion: v1
kind: Pod
metadata: {name: frontend, labels: {role: frontend}}
spec:
  nodeName: left
  volumes: [{name: scripts, configMap: {name: frontend, defaultMode: 0755}}]
  containers:
  - {name: c, image: "redis:7", command: [httpd, -f], volumeMounts: [{name: scripts, mountPath: /cgi-bin}]}
---
apiVersion: v1
kind: Service
metadata: {name: frontend}
spec:
  type: LoadBalancer
  loadBalancerIP: 10.0.0.201
  ipFamilyPolicy: RequireDualStack
  selector: {role: frontend}
  ports: [{port: 80, nodePort: 30080}]
