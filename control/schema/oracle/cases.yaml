- name: an applied field that is dropped disappears
  steps:
  - {manager: a, apply: &config {apiVersion: v1, kind: ConfigMap, metadata: {name: x, labels: {l: m}}, data: {a: one, b: two}}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: one}}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}}}
- name: a dropped field stays if another manager applied it too
  steps:
  - {manager: a, apply: *config}
  - {manager: b, apply: *config}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: one}}}
  - {manager: b, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}}}
- name: an apply without changes keeps the time
  steps:
  - {manager: a, apply: *config}
  - {manager: a, apply: *config}
  - {manager: a, patch: {data: {a: one}}}
- name: conflicts name the managers
  steps:
  - {manager: a, apply: *config}
  - {manager: b, patch: {data: {b: three, c: four}}}
  - {manager: kube-controller-manager, subresource: status, patch: {data: {d: five}}}
  - {manager: c, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: other}}}
  - {manager: c, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, labels: {l: other}}, data: {a: other, b: other, c: other, d: x}}}
  - {manager: c, force: true, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, labels: {l: other}}, data: {a: other, b: other, c: other, d: x}}}
- name: an update takes over what an apply has set
  steps:
  - {manager: a, apply: &scaled {apiVersion: apps/v1, kind: Deployment, metadata: {name: x}, spec: {replicas: 1, selector: {}, template: {spec: {containers: [{name: a, image: b}]}}}}}
  - {manager: hpa, patch: {spec: {replicas: 5}}}
  - {manager: a, apply: *scaled}
  - {manager: a, apply: {apiVersion: apps/v1, kind: Deployment, metadata: {name: x}, spec: {selector: {}, template: {spec: {containers: [{name: a, image: c}]}}}}}
- name: client-side apply becomes server-side apply
  steps:
  - manager: kubectl-client-side-apply
    update: {apiVersion: v1, kind: ConfigMap, data: {a: one, b: two}, metadata: {name: x, annotations: {
      kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"x"},"data":{"a":"one","b":"two"}}'}}}
  - {manager: other, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: two}}}
  - {manager: kubectl, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: "two <&>", c: three}}}
- name: client-side apply does not excuse conflicts over what others changed since
  steps:
  - manager: kubectl-client-side-apply
    update: {apiVersion: v1, kind: ConfigMap, data: {a: one, b: two}, metadata: {name: x, annotations: {
      kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"x"},"data":{"a":"one","b":"two"}}'}}}
  - {manager: edit, patch: {data: {b: changed}}}
  - {manager: kubectl, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: two, b: three}}}
- name: managers can be reset, and are not tracked until the next apply
  steps:
  - {manager: a, apply: *config}
  - {manager: b, patch: {metadata: {managedFields: [{}]}}}
  - {manager: b, patch: {data: {c: new}}}
  - {manager: c, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: two}}}
  - {manager: c, force: true, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: two}}}
  - {manager: b, patch: {metadata: {managedFields: []}}}
- name: a client may change managers
  steps:
  - {manager: a, apply: *config}
  - {manager: b, patch: {data: {a: two}, metadata: {managedFields: [{manager: x, operation: Apply, apiVersion: v1, fieldsType: FieldsV1, time: "2020-01-01T00:00:00Z", fieldsV1: {"f:data": {"f:a": {}, "f:b": {}}}}]}}}
  - {manager: b, patch: {metadata: {managedFields: [{manager: invalid}]}}}
  - {manager: b, patch: {metadata: {managedFields: null}}}
- name: old updates are joined
  steps:
  - {manager: m1, update: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {k1: a}}}
  - {manager: m2, patch: {data: {k2: a}}}
  - {manager: m3, patch: {data: {k3: a}}}
  - {manager: m4, patch: {data: {k4: a}}}
  - {manager: m5, patch: {data: {k5: a}}}
  - {manager: m6, patch: {data: {k6: a}}}
  - {manager: m7, patch: {data: {k7: a}}}
  - {manager: m8, patch: {data: {k8: a}}}
  - {manager: m9, patch: {data: {k9: a}}}
  - {manager: m10, patch: {data: {k10: a}}}
  - {manager: m11, patch: {data: {k11: a}}}
  - {manager: m12, patch: {data: {k12: a}}}
  - {manager: m12, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {k1: a}}}
- name: requests own only what they can change
  steps:
  - {manager: a, apply: &pod {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, image: b}]}, status: {phase: Running}}}
  - {manager: kubelet, subresource: status, patch: {spec: {nodeName: node}, status: {phase: Failed, conditions: [{type: Ready, status: "False"}]}}}
  - {manager: a, subresource: status, apply: {apiVersion: v1, kind: Pod, metadata: {name: x, labels: {a: b}}, status: {reason: because, conditions: [{type: Mine, status: "True"}]}}}
  - {manager: a, subresource: status, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, status: {conditions: [{type: Ready, status: "True"}]}}}
- name: items keep the order of the applied list
  steps:
  - {manager: a, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a}, {name: b}, {name: c}, {name: d}]}}}
  - {manager: b, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: d}, {name: e}, {name: b}]}}}
  - {manager: c, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: f}, {name: a}]}}}
  - {manager: b, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: b}]}}}
- name: list keys have defaults
  steps:
  - {manager: a, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, ports: [{containerPort: 80}, {containerPort: 80, protocol: UDP}]}]}}}
  - {manager: b, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, ports: [{containerPort: 80, protocol: TCP, name: http}]}]}}}
- name: duplicates are accepted from updates only
  steps:
  - {manager: a, update: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, env: [{name: A, value: a}, {name: A, value: b}, {name: B, value: c}]}]}}}
  - {manager: b, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, env: [{name: C, value: c}, {name: C, value: d}]}]}}}
  - {manager: b, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, env: [{name: C, value: c}]}]}}}
  - {manager: c, force: true, apply: {apiVersion: v1, kind: Pod, metadata: {name: x}, spec: {containers: [{name: a, env: [{name: A, value: c}]}]}}}
- name: invalid configurations are refused
  steps:
  - {manager: a, apply: *config}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, nonsense: 1}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, namespace: space, nonsense: 1}}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x}, data: {a: 1}}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, managedFields: []}}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, finalizers: [a, a]}}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, ownerReferences: [{name: a}]}, immutable: 1}}
  - {manager: a, apply: {apiVersion: v1, kind: ConfigMap, metadata: {name: x, labels: a}}}
- name: null and empty values
  steps:
  - {manager: a, apply: {apiVersion: v1, kind: Pod, metadata: {name: x, labels: {}}, spec: {containers: [], volumes: null, nodeSelector: {}, securityContext: {}}}}
  - {manager: b, apply: {apiVersion: v1, kind: Pod, metadata: {name: x, labels: {a: b}}, spec: {securityContext: {runAsUser: 1}, hostname: null}}}
  - {manager: a, apply: {apiVersion: v1, kind: Pod, metadata: {name: x, labels: null}, spec: {securityContext: null}}}
- name: custom resources without a schema
  steps:
  - {manager: a, apply: {apiVersion: example.com/v1, kind: Widget, metadata: {name: x}, spec: {a: {b: 1}, list: [1, 2]}}}
  - {manager: b, apply: {apiVersion: example.com/v1, kind: Widget, metadata: {name: x}, spec: {a: {c: 1}, list: [1, 2]}}}
  - {manager: b, apply: {apiVersion: example.com/v1, kind: Widget, metadata: {name: x}, spec: {a: 1, list: [3]}}}
  - {manager: b, force: true, apply: {apiVersion: example.com/v1, kind: Widget, metadata: {name: x}, spec: {a: 1, list: [3]}}}
  - {manager: a, patch: {spec: {a: {d: 1}, n: {}}}}
