group: apps/v1
controllerrevisions:
  kind: ControllerRevision
  minimal: {revision: 1}
  full: {revision: 3, data: {spec: {template: {a: b}}}}
  mistakes: [{revision: -1, data: {}}, {data: {a: b}}]
daemonsets:
  kind: DaemonSet
  minimal: {spec: &spec {selector: {matchLabels: {a: b}}, template: &pod {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: i}]}}}}
  full:
    spec:
      selector: {matchLabels: {a: b}}
      template: &bigger
        metadata: {labels: {a: b, c: d}, annotations: {e: f}}
        spec: {restartPolicy: Always, containers: [{name: a, image: "i:1", ports: [{containerPort: 80}]}], volumes: [{name: v, emptyDir: {}}]}
      minReadySeconds: 3
      revisionHistoryLimit: 4
      updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
  status: {currentNumberScheduled: 1, desiredNumberScheduled: 2, numberMisscheduled: 0, numberReady: 1, observedGeneration: 1}
  mistakes: &mistakes
    - {}
    - {spec: {template: *pod}}
    - {spec: {selector: {}, template: *pod}}
    - {spec: {selector: {matchLabels: {a: b}}}}
    - {spec: {selector: {matchLabels: {a: x}}, template: *pod}}
    - {spec: {selector: {matchExpressions: [{key: a, operator: In}]}, template: *pod}}
    - {spec: {selector: {matchExpressions: [{key: a, operator: Exists, values: [b]}]}, template: *pod}}
    - {spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, containers: [{name: a, image: i}]}}}}
    - {spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {activeDeadlineSeconds: 3, containers: [{name: a, image: i}]}}}}
    - {spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: []}}}}
  more:
    - {spec: {selector: {matchLabels: {a: b}}, template: *pod, updateStrategy: {type: OnDelete}}}
deployments:
  kind: Deployment
  minimal: {spec: *spec}
  full:
    spec:
      replicas: 2
      selector: {matchLabels: {a: b}, matchExpressions: [{key: c, operator: In, values: [d]}]}
      template: *bigger
      minReadySeconds: 3
      revisionHistoryLimit: 4
      progressDeadlineSeconds: 100
      paused: true
      strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 25%}}
  status: {replicas: 2, updatedReplicas: 1, readyReplicas: 1, availableReplicas: 1, unavailableReplicas: 1, observedGeneration: 1, conditions: [{type: Available, status: "True", reason: R, message: m}]}
  scale: true
  mistakes: *mistakes
  more:
    - {spec: {selector: {matchLabels: {a: b}}, template: *pod, strategy: {type: Recreate}}}
    - {spec: {selector: {matchLabels: {a: b}}, template: *pod, strategy: {type: Recreate, rollingUpdate: {}}}}
    - {spec: {selector: {matchLabels: {a: b}}, template: *pod, strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 0}}}}
    - {spec: {selector: {matchLabels: {a: b}}, template: *pod, progressDeadlineSeconds: 5, minReadySeconds: 6}}
replicasets:
  kind: ReplicaSet
  minimal: {spec: *spec}
  full: {spec: {replicas: 2, minReadySeconds: 3, selector: {matchLabels: {a: b}}, template: *bigger}}
  status: {replicas: 2, fullyLabeledReplicas: 1, readyReplicas: 1, availableReplicas: 1, observedGeneration: 1}
  scale: true
  mistakes: *mistakes
  selectors: [status.replicas=0]
statefulsets:
  kind: StatefulSet
  minimal: {spec: *spec}
  full:
    spec:
      replicas: 2
      serviceName: web
      selector: {matchLabels: {a: b}}
      template: *bigger
      podManagementPolicy: Parallel
      minReadySeconds: 3
      revisionHistoryLimit: 4
      ordinals: {start: 1}
      persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain}
      updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
      volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
  status: {replicas: 2, readyReplicas: 1, currentReplicas: 1, updatedReplicas: 1, availableReplicas: 1, observedGeneration: 1, currentRevision: a, updateRevision: b, collisionCount: 0}
  scale: true
  mistakes: *mistakes
  more:
    - {spec: {selector: {matchLabels: {a: b}}, template: *pod, updateStrategy: {type: OnDelete}}}
