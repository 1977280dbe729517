apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: a-hears-nobody}
spec: {podSelector: {matchLabels: {app: a}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: b-hears-a-and-f-on-a-named-port}
spec:
  podSelector: {matchLabels: {app: b}}
  ingress:
  - from: [{podSelector: {matchExpressions: [{key: app, operator: In, values: [a, f]}]}}]
    ports: [{port: http}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: c-hears-all-but-the-second-node}
spec:
  podSelector: {matchLabels: {app: c}}
  ingress:
  - from:
    - ipBlock: {cidr: 0.0.0.0/0, except: [SECOND_IPV4]}
    - ipBlock: {cidr: "::/0", except: ["SECOND_IPV6"]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: d-calls-a-port-range-in-the-namespace}
spec:
  podSelector: {matchLabels: {app: d}}
  policyTypes: [Egress]
  egress:
  - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}}]
    ports: [{port: 81, endPort: 90}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: e-calls-nobody}
spec: {podSelector: {matchLabels: {app: e}}, policyTypes: [Egress]}
