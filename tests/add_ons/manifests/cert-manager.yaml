apiVersion: v1
kind: Pod
metadata: {name: cert-manager}
spec:
  serviceAccountName: cert-manager
  containers: [{name: controller, image: "localhost/cert-manager:15"}]
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ca}
spec: {ca: {secretName: ca}}
