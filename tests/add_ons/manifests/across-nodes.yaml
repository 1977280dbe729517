apiVersion: v1
kind: Namespace
metadata: {name: NAME}
---
apiVersion: v1
kind: Pod
metadata: {name: server, namespace: NAME, labels: {role: server}}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: localhost/env:15
    args: [sh, -c, "cd /tmp; echo page of NAME >index.html; exec busybox httpd -f -p 8080"]
---
apiVersion: v1
kind: Service
metadata: {name: server, namespace: NAME}
spec: {selector: {role: server}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: friend, namespace: NAME, labels: {role: friend}}
spec:
  nodeName: node-2
  containers: [{name: main, image: "localhost/env:15", args: [sleep, infinity]}]
---
apiVersion: v1
kind: Pod
metadata: {name: stranger, namespace: NAME, labels: {role: stranger}}
spec:
  nodeName: node-2
  containers: [{name: main, image: "localhost/env:15", args: [sleep, infinity]}]
