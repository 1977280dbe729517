group: rbac.authorization.k8s.io/v1
clusterroles:
  kind: ClusterRole
  cluster: true
  minimal: {}
  full:
    rules:
      - {apiGroups: ["", apps], resources: [pods, deployments/scale], verbs: [get, list], resourceNames: [a]}
      - {nonResourceURLs: [/healthz, "/metrics/*"], verbs: [get]}
  mistakes:
    - {rules: [{verbs: [get]}]}
    - {rules: [{apiGroups: [""], verbs: [get]}]}
    - {rules: [{apiGroups: [""], resources: [pods]}]}
    - {rules: [{apiGroups: [""], resources: [pods], nonResourceURLs: [/a], verbs: [get]}]}
  more: [{aggregationRule: {clusterRoleSelectors: [{matchLabels: {x: y}}]}}]
roles:
  kind: Role
  minimal: {}
  full: {rules: [{apiGroups: [""], resources: [pods], verbs: ["*"]}, {apiGroups: [apps], resources: ["*"], verbs: [watch]}]}
  mistakes: [{rules: [{nonResourceURLs: [/a], verbs: [get]}]}, {rules: [{resources: [pods], verbs: [get]}]}]
clusterrolebindings:
  kind: ClusterRoleBinding
  cluster: true
  minimal: {roleRef: &ref {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}}
  full: &binding
    roleRef: *ref
    subjects:
      - {kind: User, name: ann}
      - {kind: Group, name: devs, apiGroup: rbac.authorization.k8s.io}
      - {kind: ServiceAccount, name: default, namespace: default}
  mistakes: &mistakes
    - {}
    - {roleRef: {kind: ClusterRole, name: view, apiGroup: x}}
    - {roleRef: *ref, subjects: [{kind: Robot, name: a}]}
    - {roleRef: *ref, subjects: [{kind: User}]}
    - {roleRef: *ref, subjects: [{kind: ServiceAccount, name: a}]}
    - {roleRef: {kind: Role, name: view, apiGroup: rbac.authorization.k8s.io}}
rolebindings:
  kind: RoleBinding
  minimal: {roleRef: *ref}
  full: *binding
  mistakes: *mistakes
