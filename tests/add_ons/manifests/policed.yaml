apiVersion: v1
kind: Pod
metadata:
  name: policed
  namespace: NAME
  labels: {team: blue}
spec:
  containers: [{name: main, image: "localhost/env:15", args: [sleep, infinity]}]
