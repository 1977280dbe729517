group: policy/v1
poddisruptionbudgets:
  kind: PodDisruptionBudget
  minimal: {spec: {minAvailable: 1, selector: {matchLabels: {a: b}}}}
  full: {spec: {maxUnavailable: 25%, unhealthyPodEvictionPolicy: AlwaysAllow, selector: {matchLabels: {a: b}, matchExpressions: [{key: c, operator: NotIn, values: [d]}]}}}
  status: {currentHealthy: 1, desiredHealthy: 1, disruptionsAllowed: 0, expectedPods: 1, observedGeneration: 1}
  mistakes: [{spec: {minAvailable: 1, maxUnavailable: 1}}, {spec: {minAvailable: 101%}}, {spec: {minAvailable: x}}, {spec: {minAvailable: -1}}]
  more: [{}, {spec: {minAvailable: 1}}]
