# The schema allows a certificate without any name. Only the webhook does not.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: nameless}
spec: {secretName: nameless, issuerRef: {name: ca}}
