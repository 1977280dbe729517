apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 3
  imageName: localhost/postgresql:15
  affinity: {podAntiAffinityType: required}
  postgresql: {synchronous: {method: any, number: 1}}
  storage: {size: 1Gi}
