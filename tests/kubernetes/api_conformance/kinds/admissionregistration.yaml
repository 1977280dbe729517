group: admissionregistration.k8s.io/v1
validatingwebhookconfigurations:
  kind: ValidatingWebhookConfiguration
  cluster: true
  minimal: {webhooks: [&hook {name: a.example.com, clientConfig: {url: "https://127.0.0.1:1/none"}, rules: [{operations: [CREATE], apiGroups: [none.example.com], apiVersions: [v1], resources: [nothings]}], sideEffects: None, admissionReviewVersions: [v1]}]}
  full: &full
    webhooks:
      - name: a.example.com
        clientConfig: {service: {namespace: n, name: s, path: /p, port: 8443}}
        rules: [{operations: [CREATE, UPDATE], apiGroups: [none.example.com], apiVersions: ["*"], resources: [nothings, nothings/status], scope: Namespaced}]
        failurePolicy: Ignore
        matchPolicy: Exact
        namespaceSelector: {matchLabels: {a: b}}
        objectSelector: {matchExpressions: [{key: a, operator: Exists}]}
        sideEffects: NoneOnDryRun
        timeoutSeconds: 5
        admissionReviewVersions: [v1, v1beta1]
        matchConditions: [{name: c, expression: "request.userInfo.username != 'x'"}]
  mistakes: &mistakes
    - {webhooks: [{name: a.example.com}]}
    - {webhooks: [{name: short, clientConfig: {url: "https://a.example.com"}, sideEffects: None, admissionReviewVersions: [v1]}]}
    - {webhooks: [{name: a.example.com, clientConfig: {url: "http://a.example.com"}, sideEffects: None, admissionReviewVersions: [v1]}]}
    - {webhooks: [{name: a.example.com, clientConfig: {}, sideEffects: None, admissionReviewVersions: [v1]}]}
    - {webhooks: [{name: a.example.com, clientConfig: {url: "https://a.example.com", service: {name: a, namespace: b}}, sideEffects: None, admissionReviewVersions: [v1]}]}
    - {webhooks: [{name: a.example.com, clientConfig: {url: "https://a.example.com"}, sideEffects: Some, admissionReviewVersions: [v1]}]}
    - {webhooks: [{name: a.example.com, clientConfig: {url: "https://a.example.com"}, sideEffects: None, admissionReviewVersions: [v9]}]}
    - {webhooks: [{name: a.example.com, clientConfig: {url: "https://a.example.com"}, sideEffects: None, admissionReviewVersions: [v1], matchConditions: [{name: a, expression: "1 +"}]}]}
    - {webhooks: [*hook, *hook]}
  more: [{}]
mutatingwebhookconfigurations:
  kind: MutatingWebhookConfiguration
  cluster: true
  minimal: {webhooks: [*hook]}
  full: *full
  mistakes: *mistakes
validatingadmissionpolicies:
  kind: ValidatingAdmissionPolicy
  cluster: true
  minimal: {spec: {matchConstraints: &match {resourceRules: [{apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE], resources: [nothings]}]}, validations: [{expression: "true"}]}}
  full:
    spec:
      failurePolicy: Ignore
      paramKind: {apiVersion: v1, kind: ConfigMap}
      matchConstraints: {matchPolicy: Exact, namespaceSelector: {matchLabels: {a: b}}, resourceRules: [{apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [nothings], resourceNames: [a], scope: "*"}]}
      variables: [{name: size, expression: "size(object.metadata.name)"}]
      validations: [{expression: "variables.size < 10", message: too long, reason: Invalid, messageExpression: "'too long'"}]
      matchConditions: [{name: c, expression: "request.userInfo.username != 'x'"}]
      auditAnnotations: [{key: k, valueExpression: "'v'"}]
  status: {observedGeneration: 1, conditions: []}
  mistakes:
    - {}
    - {spec: {matchConstraints: *match}}
    - {spec: {matchConstraints: *match, validations: [{expression: "1 +"}]}}
    - {spec: {matchConstraints: *match, validations: [{expression: "'a'"}]}}
    - {spec: {matchConstraints: *match, validations: [{expression: "unknown.x"}]}}
    - {spec: {matchConstraints: *match, validations: [{expression: "params.x == 1"}]}}
    - {spec: {validations: [{expression: "true"}]}}
validatingadmissionpolicybindings:
  kind: ValidatingAdmissionPolicyBinding
  cluster: true
  minimal: {spec: {policyName: "{id}-none", validationActions: [Deny]}}
  full: {spec: {policyName: "{id}-none", validationActions: [Warn, Audit], paramRef: {name: p, namespace: n, parameterNotFoundAction: Allow}, matchResources: {namespaceSelector: {matchLabels: {a: b}}}}}
  mistakes: [{}, {spec: {policyName: a}}, {spec: {policyName: a, validationActions: [Deny, Warn]}}, {spec: {policyName: a, validationActions: [Deny], paramRef: {name: a, selector: {}}}}]
mutatingadmissionpolicies:
  kind: MutatingAdmissionPolicy
  cluster: true
  minimal: {spec: {reinvocationPolicy: Never, matchConstraints: *match, mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{metadata: Object.metadata{labels: {'a': 'b'}}}"}}]}}
  full:
    spec:
      failurePolicy: Ignore
      reinvocationPolicy: IfNeeded
      matchConstraints: *match
      variables: [{name: v, expression: "'x'"}]
      matchConditions: [{name: c, expression: "true"}]
      mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'add', path: '/metadata/labels/a', value: variables.v}]"}}]
  mistakes: [{}, {spec: {reinvocationPolicy: Never, matchConstraints: *match, mutations: []}}, {spec: {reinvocationPolicy: Never, matchConstraints: *match, mutations: [{patchType: JSONPatch}]}}]
mutatingadmissionpolicybindings:
  kind: MutatingAdmissionPolicyBinding
  cluster: true
  minimal: {spec: {policyName: "{id}-none"}}
  full: {spec: {policyName: "{id}-none", paramRef: {name: p, parameterNotFoundAction: Deny}, matchResources: {objectSelector: {matchLabels: {a: b}}}}}
  mistakes: [{}]
