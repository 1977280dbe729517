# An ordinary object of each stored kind, by kind or by API version and kind. The more fields an example has, the more
# the generator reaches: it cannot guess what makes an absent part valid.
Pod:
  metadata:
    labels: &labels {app: web}
    annotations: {a: b}
    finalizers: [a.io/b]
  spec:
    priorityClassName: system-cluster-critical
    nodeSelector: {zone: a}
    tolerations: [{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 3}]
    readinessGates: [{conditionType: a}]
    hostAliases: [{ip: 10.0.0.9, hostnames: [a]}]
    dnsConfig: {nameservers: [10.0.0.9], searches: [a], options: [{name: ndots, value: '1'}]}
    securityContext: {runAsUser: 1, supplementalGroups: [1], sysctls: [{name: net.a, value: '1'}]}
    topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: &selector {matchLabels: *labels}}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: &nodes
          nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]
      podAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: *selector}]
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 1, podAffinityTerm: {topologyKey: zone, labelSelector: *selector}}
    volumes:
    - {name: settings, projected: {sources: [{configMap: {name: web, items: [{key: a, path: a}]}}]}}
    - {name: data, persistentVolumeClaim: {claimName: web}}
    initContainers: [{name: side, image: web, restartPolicy: Always}]
    containers:
    - name: web
      image: web
      args: [a]
      env: [{name: A, value: a}]
      ports: [{name: p, containerPort: 80}]
      volumeMounts: [{name: data, mountPath: /data}]
      resources: {requests: {cpu: 100m, memory: 1Mi}}
      readinessProbe: {httpGet: {port: 80}}
  status:
    phase: Running
    podIP: 10.244.0.2
    podIPs: [{ip: 10.244.0.2}]
    startTime: &time '2026-01-01T11:00:00Z'
    conditions: [{type: Ready, status: 'True', lastTransitionTime: *time}]
    initContainerStatuses: [{name: side, started: true}]
    containerStatuses: [{name: web, ready: true, restartCount: 1, state: {running: {startedAt: *time}}}]
PodTemplate:
  template: &template
    metadata: {labels: *labels}
    spec:
      containers: &containers [{name: web, image: web, args: [a], resources: {requests: {cpu: 100m}}}]
ReplicationController:
  spec: {replicas: 2, template: *template}
  status: {replicas: 1}
ReplicaSet:
  spec: {replicas: 2, selector: *selector, template: *template}
  status: {replicas: 1}
Deployment:
  spec: {replicas: 2, selector: *selector, template: *template, strategy: {rollingUpdate: {maxSurge: 1}}}
  status:
    replicas: 1
    conditions: [{type: Progressing, status: 'True', reason: ReplicaSetUpdated, lastUpdateTime: *time}]
StatefulSet:
  spec:
    replicas: 2
    podManagementPolicy: Parallel
    selector: *selector
    template: *template
    updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
    volumeClaimTemplates:
    - metadata: {name: data}
      spec: &claim {accessModes: [ReadWriteOnce], storageClassName: web, resources: {requests: {storage: 1Gi}}}
DaemonSet:
  spec: {selector: *selector, template: *template, updateStrategy: {rollingUpdate: {maxUnavailable: 1}}}
ControllerRevision: {revision: 1, data: {a: b}}
Job:
  spec:
    completionMode: Indexed
    completions: 3
    parallelism: 2
    template: &task {spec: {restartPolicy: Never, containers: *containers}}
    podFailurePolicy: {rules: [{action: Ignore, onExitCodes: {operator: In, values: [1]}}]}
  status: {startTime: *time, succeeded: 1, completedIndexes: '0'}
CronJob:
  spec: {schedule: '*/5 * * * *', jobTemplate: {spec: {template: *task}}}
  status: {lastScheduleTime: *time}
HorizontalPodAutoscaler:
  spec:
    scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: web}
    maxReplicas: 9
    metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
    behavior: {scaleUp: {policies: [{type: Percent, value: 100, periodSeconds: 15}]}}
autoscaling/v1 HorizontalPodAutoscaler:
  spec: {scaleTargetRef: *target, maxReplicas: 9, targetCPUUtilizationPercentage: 50}
PodDisruptionBudget:
  spec: {selector: *selector, minAvailable: 1}
  status: {disruptedPods: {bound: *time}}
Node:
  metadata: {labels: {zone: a}}
  spec: {taints: [{key: a, effect: NoExecute, timeAdded: *time}]}
  status:
    allocatable: &resources {cpu: '4', memory: 4Gi, pods: '110'}
    capacity: *resources
    addresses: [{type: InternalIP, address: 10.0.0.1}]
    conditions: [{type: Ready, status: 'True', lastHeartbeatTime: *time, lastTransitionTime: *time}]
    images: [{names: [web], sizeBytes: 1}]
Namespace: {metadata: {name: default}}
Lease: {spec: {holderIdentity: web, leaseDurationSeconds: 40, renewTime: *time}}
ConfigMap: {data: {a: b}}
Secret:
  metadata: {annotations: {kubernetes.io/service-account.name: web}}
  type: kubernetes.io/service-account-token
  data: {a: AA==}
ServiceAccount: {secrets: [{name: web}]}
Event: {involvedObject: &pod {kind: Pod, namespace: default, name: web}, reason: A, message: a}
events.k8s.io/v1 Event:
  {regarding: *pod, eventTime: *time, type: Normal, action: A, reason: A, reportingController: a, reportingInstance: a}
LimitRange: {spec: {limits: [{type: Container, max: {cpu: '1'}}]}}
ResourceQuota: {spec: {hard: {cpu: '9', pods: '9'}}}
Service:
  metadata:
    ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: web, uid: configmaps-web}]
    finalizers: [a.io/b]
    managedFields: [{manager: a, operation: Update, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {'f:a': {}}}]
  spec: {selector: *labels, ports: [{name: p, port: 80, targetPort: p}]}
Endpoints: {subsets: [{addresses: [{ip: 10.0.0.9}], ports: [{name: p, port: 80}]}]}
EndpointSlice:
  metadata: {labels: {kubernetes.io/service-name: web}}
  addressType: IPv4
  endpoints: [{addresses: [10.0.0.9]}]
  ports: [{name: p, port: 80}]
Ingress:
  spec:
    ingressClassName: web
    tls: [{hosts: [a.example], secretName: web}]
    rules:
    - host: a.example
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
IngressClass: {spec: {controller: kontiki/ingress}}
NetworkPolicy:
  spec:
    podSelector: *selector
    ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}, {podSelector: *selector}], ports: [{port: 80}]}]
    egress: [{to: [{namespaceSelector: {}}], ports: [{port: p}]}]
IPAddress: {metadata: {name: 10.96.0.9}, spec: {parentRef: {resource: services, namespace: default, name: web}}}
ServiceCIDR: {spec: {cidrs: [10.96.0.0/16]}}
PersistentVolumeClaim: {spec: *claim}
PersistentVolume:
  spec:
    accessModes: [ReadWriteOnce]
    storageClassName: web
    capacity: {storage: 1Gi}
    csi: {driver: web, volumeHandle: a}
    nodeAffinity: {required: *nodes}
  status: {phase: Available}
StorageClass: {provisioner: web, volumeBindingMode: WaitForFirstConsumer}
CSIDriver: {spec: {attachRequired: true}}
CSINode: {spec: {drivers: [{name: web, nodeID: a, allocatable: {count: 9}}]}}
CSIStorageCapacity: {storageClassName: web, capacity: 1Gi}
VolumeAttachment: {spec: {attacher: web, nodeName: web, source: {persistentVolumeName: web}}}
VolumeAttributesClass: {driverName: web, parameters: {a: b}}
Role: {rules: &rules [{verbs: [get], apiGroups: [''], resources: [pods]}]}
ClusterRole:
  metadata: {labels: *labels}
  aggregationRule: {clusterRoleSelectors: [*selector]}
  rules: *rules
RoleBinding: &binding {roleRef: {kind: ClusterRole, name: web}, subjects: [{kind: User, name: a}]}
ClusterRoleBinding: *binding
CertificateSigningRequest:
  spec:
    signerName: kubernetes.io/kube-apiserver-client-kubelet
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTk1FRUNBUUF3RGpFTU1Bb0dBMVVFQXd3RGQyVmlNQ293QlFZREsyVndBeUVBU01lVGJySmFwSDE2OUxXRQp6QzhjQmtVL1RYRkhsNk1kakxrOGU1dVdnVDJnQURBRkJnTXJaWEFEUVFDS2orUTczREkvM0lrV1FCU2VEc3ZKCnFCWGNuZkRKUVY5M0tQaG9MNXExbVVoZitZQXJGN0lJdGF5UGhFM3EvSERFZzVDTWdyeEU0cUNPQVpsVlVyVU4KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
ClusterTrustBundle:
  spec:
    trustBundle: |
      -----BEGIN CERTIFICATE-----
      MIIBMjCB5aADAgECAhQiNMrd8QcI3q/W4RdrQgpKzxroyDAFBgMrZXAwDjEMMAoG
      A1UEAwwDd2ViMCAXDTI2MTIyNjA0NTkyM1oYDzIxMjYxMjAyMDQ1OTIzWjAOMQww
      CgYDVQQDDAN3ZWIwKjAFBgMrZXADIQDLxEH4uh1twyUZHWsJZrqR4MwJwYHWK/hp
      6TgoGLYJlqNTMFEwHQYDVR0OBBYEFDMbzXyHz5xRsAyG809o7CcD5IVXMB8GA1Ud
      IwQYMBaAFDMbzXyHz5xRsAyG809o7CcD5IVXMA8GA1UdEwEB/wQFMAMBAf8wBQYD
      K2VwA0EAv9G/Bno9RdtkY9nqO5iHmZMsHHGj+uNlHytVtKCzro9nzXlvkkREJLct
      1QdlbsjGLYOcUqdj7lifIqsGn/TTDg==
      -----END CERTIFICATE-----
PodCertificateRequest:
  spec:
    signerName: a.io/b
    podName: web
    podUID: a
    serviceAccountName: web
    serviceAccountUID: a
    nodeName: web
    nodeUID: a
    stubPKCS10Request: AA==
MutatingWebhookConfiguration: &webhooks
  webhooks:
  - name: a.b.example
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: default, name: web}}
    matchConditions: [{name: a, expression: 'true'}]
    rules: &operations [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]
ValidatingWebhookConfiguration: *webhooks
MutatingAdmissionPolicy:
  spec:
    matchConstraints: {resourceRules: *operations}
    reinvocationPolicy: Never
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[]'}}]
MutatingAdmissionPolicyBinding: {spec: {policyName: web}}
ValidatingAdmissionPolicy:
  spec:
    matchConstraints: {resourceRules: *operations}
    variables: [{name: a, expression: '1'}]
    validations: [{expression: 'true'}]
ValidatingAdmissionPolicyBinding: {spec: {policyName: web, validationActions: [Deny]}}
CustomResourceDefinition:
  metadata: {name: webs.a.example}
  spec:
    group: a.example
    scope: Namespaced
    names: {plural: webs, kind: Web}
    versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, required: [a], properties: {a: {type: string}}}}
APIService:
  metadata: {name: v1.b.example}
  spec: {group: b.example, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
PriorityClass: {value: 1}
RuntimeClass: {handler: a, overhead: {podFixed: {cpu: '1'}}}
DeviceClass: {spec: {selectors: [{cel: {expression: 'true'}}]}}
DeviceTaintRule: {spec: {taint: {key: a, effect: NoSchedule}}}
ResourceClaim:
  spec: &devices
    devices:
      requests: [{name: a, exactly: {deviceClassName: web}}]
      config: [{requests: [a], opaque: {driver: a.example, parameters: {a: b}}}]
ResourceClaimTemplate: {spec: {spec: *devices}}
ResourceSlice: {spec: {driver: a.example, nodeName: web, pool: {name: a, resourceSliceCount: 1}, devices: [{name: a}]}}
FlowSchema: {spec: {priorityLevelConfiguration: {name: web}}}
PriorityLevelConfiguration: {spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
StorageVersionMigration: {spec: {resource: {resource: pods}}}
