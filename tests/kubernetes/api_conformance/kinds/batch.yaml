group: batch/v1
jobs:
  kind: Job
  minimal: {spec: {template: &pod {spec: {restartPolicy: Never, containers: [{name: a, image: i}]}}}}
  full:
    spec:
      parallelism: 2
      completions: 3
      completionMode: Indexed
      activeDeadlineSeconds: 100
      backoffLimitPerIndex: 1
      maxFailedIndexes: 2
      suspend: true
      ttlSecondsAfterFinished: 60
      podReplacementPolicy: Failed
      podFailurePolicy:
        rules:
          - {action: FailJob, onExitCodes: {containerName: a, operator: In, values: [3]}}
          - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}
      successPolicy: {rules: [{succeededIndexes: "0-1", succeededCount: 1}]}
      template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, containers: [{name: a, image: "i:1"}]}}
  status: {active: 1, ready: 0, startTime: "2020-01-01T00:00:00Z"}
  mistakes:
    - {}
    - {spec: {template: {spec: {containers: [{name: a, image: i}]}}}}
    - {spec: {template: {spec: {restartPolicy: Always, containers: [{name: a, image: i}]}}}}
    - {spec: {template: *pod, selector: {matchLabels: {a: b}}}}
    - {spec: {template: *pod, manualSelector: true}}
    - {spec: {template: *pod, completionMode: Indexed}}
    - {spec: {template: *pod, backoffLimitPerIndex: 1}}
    - {spec: {template: {spec: {restartPolicy: OnFailure, containers: [{name: a, image: i}]}}, podFailurePolicy: {rules: []}}}
  more:
    - {spec: {template: *pod, completions: 5}}
    - {spec: {template: *pod, backoffLimit: 0}}
    - {spec: {template: *pod, managedBy: example.com/other}}
  selectors: [status.successful=0]
cronjobs:
  kind: CronJob
  minimal: {spec: {schedule: "* * * * *", jobTemplate: {spec: {template: *pod}}}}
  full:
    spec:
      schedule: "*/5 1-3 * * 1"
      timeZone: Europe/Berlin
      startingDeadlineSeconds: 100
      concurrencyPolicy: Forbid
      suspend: true
      successfulJobsHistoryLimit: 1
      failedJobsHistoryLimit: 0
      jobTemplate: {metadata: {labels: {a: b}}, spec: {backoffLimit: 1, template: *pod}}
  status: {active: [{kind: Job, name: j, namespace: n}], lastScheduleTime: "2020-01-01T00:00:00Z"}
  mistakes:
    - {spec: {schedule: "nonsense", jobTemplate: {spec: {template: *pod}}}}
    - {spec: {schedule: "60 * * * *", jobTemplate: {spec: {template: *pod}}}}
    - {spec: {schedule: "TZ=UTC * * * * *", jobTemplate: {spec: {template: *pod}}}}
    - {spec: {schedule: "@hourly", timeZone: Nowhere/City, jobTemplate: {spec: {template: *pod}}}}
    - {spec: {schedule: "@hourly", timeZone: Local, jobTemplate: {spec: {template: *pod}}}}
    - {spec: {schedule: "* * * * *"}}
