apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  runtimeClassName: nvidia
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: localhost/env:15
    args: [sh, -ec, "nvidia-smi; exec sleep infinity"]
    resources: {limits: {nvidia.com/gpu: 1}}
