controllerManager:
  readinessProbe: {initialDelaySeconds: 1, periodSeconds: 1}
  manager:
    image: {repository: kueue, tag: "1", pullPolicy: Never}
    # The user of Kueue's own image.
    podSecurityContext: {runAsUser: 65532}
