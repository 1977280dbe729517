module k8s.io/on-kontiki

go 1.27.0
