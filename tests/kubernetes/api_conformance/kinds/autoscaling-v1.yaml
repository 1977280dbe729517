group: autoscaling/v1
horizontalpodautoscalers:
  kind: HorizontalPodAutoscaler
  minimal: {spec: {maxReplicas: 3, scaleTargetRef: {kind: Deployment, name: d, apiVersion: apps/v1}}}
  full: {spec: {minReplicas: 2, maxReplicas: 5, targetCPUUtilizationPercentage: 60, scaleTargetRef: {kind: Deployment, name: d, apiVersion: apps/v1}}}
  status: {currentReplicas: 2, desiredReplicas: 3, currentCPUUtilizationPercentage: 5}
