group: storage.k8s.io/v1
csidrivers:
  kind: CSIDriver
  cluster: true
  minimal: {}
  full: {spec: {attachRequired: false, podInfoOnMount: true, fsGroupPolicy: File, requiresRepublish: true, seLinuxMount: true, storageCapacity: true, tokenRequests: [{audience: a, expirationSeconds: 700}], volumeLifecycleModes: [Persistent, Ephemeral]}}
  mistakes: [{spec: {tokenRequests: [{audience: a}, {audience: a}]}}, {spec: {tokenRequests: [{audience: a, expirationSeconds: 1}]}}, {spec: {volumeLifecycleModes: [Never]}}]
csinodes:
  kind: CSINode
  cluster: true
  minimal: {spec: {drivers: []}}
  full: {spec: {drivers: [{name: example.com, nodeID: n, topologyKeys: [zone], allocatable: {count: 3}}]}}
  mistakes: [{spec: {drivers: [{name: a, nodeID: n}, {name: a, nodeID: n}]}}, {spec: {drivers: [{name: a}]}}, {spec: {drivers: [{name: a, nodeID: n, allocatable: {count: -1}}]}}]
csistoragecapacities:
  kind: CSIStorageCapacity
  minimal: {storageClassName: fast}
  full: {storageClassName: fast, capacity: 1Gi, maximumVolumeSize: 100Mi, nodeTopology: {matchLabels: {zone: a}}}
  mistakes: [{}, {storageClassName: fast, capacity: "-1"}]
storageclasses:
  kind: StorageClass
  cluster: true
  minimal: {provisioner: example.com/p}
  full: {provisioner: example.com/p, parameters: {a: b}, reclaimPolicy: Retain, volumeBindingMode: WaitForFirstConsumer, allowVolumeExpansion: true, mountOptions: [debug], allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a, b]}]}]}
  mistakes: [{}, {provisioner: p, parameters: {"": x}}, {provisioner: p, allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a, a]}]}]}]
volumeattachments:
  kind: VolumeAttachment
  cluster: true
  minimal: {spec: {attacher: example.com, nodeName: n, source: {persistentVolumeName: v}}}
  full: {metadata: {annotations: {a: b}}, spec: {attacher: example.com, nodeName: n, source: {persistentVolumeName: v}}}
  status: {attached: true, attachmentMetadata: {a: b}}
  mistakes: [{spec: {}}, {spec: {attacher: a, nodeName: n, source: {}}}]
volumeattributesclasses:
  kind: VolumeAttributesClass
  cluster: true
  minimal: {driverName: example.com, parameters: {a: b}}
  full: {driverName: example.com, parameters: {iops: "100", speed: "5"}}
  mistakes: [{}, {driverName: example.com}]
