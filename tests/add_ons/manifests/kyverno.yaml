apiVersion: kyverno.io/v1
kind: ClusterPolicy
metadata: {name: NAME}
spec:
  rules:
  - name: mutate
    match: {any: [{resources: {kinds: [Pod], namespaces: [NAME], operations: [CREATE]}}]}
    mutate:
      patchStrategicMerge:
        spec: {containers: [{(name): "*", env: [{name: NAMESPACE, value: "{{request.namespace}}"}]}]}
  - name: refuse-pods
    match: {any: [{resources: {kinds: [Pod], namespaces: [NAME]}}]}
    validate:
      failureAction: Enforce
      message: a pod needs a team
      pattern: {metadata: {labels: {team: "?*"}}}
  - name: refuse-namespaces
    match: {any: [{resources: {kinds: [Namespace], names: [NAME-reserved]}}]}
    validate: {failureAction: Enforce, message: the name is reserved, deny: {}}
  - name: generate
    match: {any: [{resources: {kinds: [Namespace], names: [NAME]}}]}
    generate:
      apiVersion: v1
      kind: ConfigMap
      name: generated
      namespace: "{{request.object.metadata.name}}"
      synchronize: true
      data: {data: {for: "{{request.object.metadata.name}}"}}
---
apiVersion: policies.kyverno.io/v1
kind: ValidatingPolicy
metadata: {name: NAME}
spec:
  validationActions: [Deny]
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: NAME}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations:
  - {expression: "object.metadata.?labels.?team.orValue('') != 'red'", message: the team red is gone}
