# What Kubernetes 1.21 stored, partly through APIs that have been removed since.
apiVersion: v1
kind: Namespace
metadata: {name: past}
---
# Without a schema, and with the default of this API: `preserveUnknownFields: true`.
apiVersion: apiextensions.k8s.io/v1beta1
kind: CustomResourceDefinition
metadata: {name: relics.example.com}
spec:
  group: example.com
  version: v1
  scope: Namespaced
  names: {kind: Relic, plural: relics}
---
apiVersion: policy/v1beta1
kind: PodDisruptionBudget
metadata: {name: archive, namespace: past}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: archive}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: archive, namespace: past}
spec:
  serviceName: archive
  selector: {matchLabels: {app: archive}}
  template:
    metadata: {labels: {app: archive}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: idle, image: "images.example/busybox:1", command: [sleep, "2147483647"]}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: watchman, namespace: past}
spec:
  selector: {matchLabels: {app: watchman}}
  template:
    metadata: {labels: {app: watchman}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: idle, image: "images.example/busybox:1", command: [sleep, "2147483647"]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: guide, namespace: past}
spec:
  selector: {matchLabels: {app: guide}}
  template:
    metadata: {labels: {app: guide}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: idle, image: "images.example/busybox:1", command: [sleep, "2147483647"]}]
