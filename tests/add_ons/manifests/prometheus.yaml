apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: main}
spec:
  image: localhost/prometheus:15
  version: v2.34.0
  serviceAccountName: prometheus
  scrapeInterval: 5s
  serviceMonitorSelector: {}
  securityContext: {runAsUser: 65534, fsGroup: 65534}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: kube-state-metrics}
spec:
  namespaceSelector: {matchNames: [kube-system]}
  selector: {matchLabels: {app.kubernetes.io/name: kube-state-metrics}}
  endpoints: [{port: http-metrics}]
