group: autoscaling/v2
horizontalpodautoscalers:
  kind: HorizontalPodAutoscaler
  minimal: {spec: {maxReplicas: 3, scaleTargetRef: {kind: Deployment, name: d, apiVersion: apps/v1}}}
  full:
    spec:
      minReplicas: 2
      maxReplicas: 5
      scaleTargetRef: {kind: Deployment, name: d, apiVersion: apps/v1}
      metrics:
        - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}
        - {type: Pods, pods: {metric: {name: packets}, target: {type: AverageValue, averageValue: 1k}}}
        - {type: Object, object: {describedObject: {kind: Service, name: s, apiVersion: v1}, metric: {name: hits, selector: {matchLabels: {a: b}}}, target: {type: Value, value: "10"}}}
        - {type: External, external: {metric: {name: queue}, target: {type: Value, value: "30"}}}
        - {type: ContainerResource, containerResource: {name: memory, container: c, target: {type: AverageValue, averageValue: 1Gi}}}
      behavior:
        scaleDown: {stabilizationWindowSeconds: 60, selectPolicy: Min, policies: [{type: Pods, value: 1, periodSeconds: 60}]}
        scaleUp: {policies: [{type: Percent, value: 50, periodSeconds: 15}]}
  status: {currentReplicas: 2, desiredReplicas: 3, currentMetrics: [{type: Resource, resource: {name: cpu, current: {averageUtilization: 5, averageValue: 5m}}}], conditions: [{type: AbleToScale, status: "True"}]}
  mistakes:
    - {}
    - {spec: {minReplicas: 0, maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: d}}}
    - {spec: {minReplicas: 6, maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: d}}}
    - {spec: {maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: d}, metrics: [{type: Resource}]}}
    - {spec: {maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: d}, metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization}}}]}}
    - {spec: {maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: d}, behavior: {scaleUp: {policies: []}}}}
