apiVersion: v1
kind: Pod
metadata:
  name: NAME
  annotations:
    k8s.v1.cni.cncf.io/networks: '[{"name": "second", "ips": ["ADDRESS/24"]}]'
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: localhost/env:15
    args: [sh, -c, "cd /tmp; echo page of NAME >index.html; exec busybox httpd -f -p 8080"]
