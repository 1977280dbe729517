# One valid object of each kind with little, and one with much in it. `generate.py` makes the cases from them.
configmaps:
  kind: ConfigMap
  minimal: {}
  full: {data: {color: blue, app.properties: "a=1\nb=2\n"}, binaryData: {blob: AAEC}, immutable: false}
  mistakes:
    - {data: {"not a key": x}}
    - {data: {"..": x}}
    - {data: {same: x}, binaryData: {same: AAEC}}
    - {binaryData: {blob: "no base64!"}}
    - {data: [a]}
    - {data: {number: 1}}
endpoints:
  kind: Endpoints
  minimal: {}
  full:
    subsets:
      - addresses: [{ip: 10.1.0.2, hostname: a, nodeName: node-a, targetRef: {kind: Pod, namespace: default, name: p}}]
        notReadyAddresses: [{ip: 10.1.0.3}]
        ports: [{name: http, port: 8080, protocol: TCP, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]
  mistakes:
    - {subsets: [{}]}
    - {subsets: [{addresses: [{ip: 127.0.0.1}], ports: [{port: 1}]}]}
    - {subsets: [{addresses: [{ip: 169.254.1.1}], ports: [{port: 1}]}]}
    - {subsets: [{addresses: [{ip: 10.1.0.2}], ports: [{port: 1}, {port: 2}]}]}
events:
  kind: Event
  minimal: {involvedObject: {kind: Pod, namespace: "{id}", name: p}}
  full:
    involvedObject: {apiVersion: v1, kind: Pod, namespace: "{id}", name: p, uid: "1", fieldPath: "spec.containers{a}"}
    reason: Started
    message: Started it
    type: Normal
    count: 2
    firstTimestamp: "2020-01-01T00:00:00Z"
    lastTimestamp: "2020-01-01T00:00:10Z"
    source: {component: kubelet, host: node-a}
    reportingComponent: kubelet
    reportingInstance: node-a
  mistakes:
    - {}
    - {involvedObject: {kind: Pod, namespace: elsewhere, name: p}}
    - {involvedObject: {kind: Node, name: n}}
  selectors: [involvedObject.name=p, "reason=Started,type=Normal", involvedObject.kind!=Pod, source=kubelet, message=x]
limitranges:
  kind: LimitRange
  minimal: {spec: {limits: []}}
  full:
    spec:
      limits:
        - {type: Container, max: {cpu: "2"}, min: {cpu: 100m}, default: {cpu: "1"}, defaultRequest: {cpu: 200m}, maxLimitRequestRatio: {cpu: "10"}}
        - {type: Pod, max: {memory: 2Gi}}
        - {type: PersistentVolumeClaim, min: {storage: 1Gi}}
  mistakes:
    - {spec: {limits: [{type: Container, max: {cpu: "1"}, min: {cpu: "2"}}]}}
    - {spec: {limits: [{type: Container, default: {cpu: "3"}, max: {cpu: "2"}}]}}
    - {spec: {limits: [{type: Pod, default: {cpu: "3"}}]}}
    - {spec: {limits: [{type: Pod}, {type: Pod}]}}
    - {spec: {limits: [{type: PersistentVolumeClaim}]}}
    - {spec: {limits: [{type: Container, maxLimitRequestRatio: {cpu: 500m}}]}}
namespaces:
  kind: Namespace
  cluster: true
  minimal: {}
  full: {metadata: {labels: {team: a}}, spec: {finalizers: [kubernetes, example.com/mine]}}
  selectors: [status.phase=Active, metadata.name=none, spec.x=1]
  stays: true
nodes:
  kind: Node
  cluster: true
  minimal: {}
  full:
    metadata: {labels: {kubernetes.io/hostname: a, node-role.kubernetes.io/control-plane: ""}}
    spec:
      podCIDR: 10.1.0.0/24
      podCIDRs: [10.1.0.0/24]
      providerID: cloud://1
      unschedulable: true
      taints: [{key: a, value: b, effect: NoSchedule}, {key: c, effect: NoExecute}]
  status:
    capacity: {cpu: "4", memory: 8Gi, pods: "110"}
    allocatable: {cpu: "4", memory: 8Gi, pods: "110"}
    conditions: [{type: Ready, status: "True", reason: KubeletReady, message: ready, lastHeartbeatTime: "2020-01-01T00:00:00Z", lastTransitionTime: "2020-01-01T00:00:00Z"}]
    addresses: [{type: InternalIP, address: 10.0.0.1}, {type: Hostname, address: a}]
    nodeInfo: {architecture: amd64, bootID: b, containerRuntimeVersion: "containerd://2", kernelVersion: "6", kubeProxyVersion: "", kubeletVersion: v1.37.0, machineID: m, operatingSystem: linux, osImage: Debian, systemUUID: s}
  mistakes:
    - {spec: {podCIDRs: [10.1.0.0/24, 10.2.0.0/24]}}
    - {spec: {taints: [{key: a, effect: NoSchedule}, {key: a, effect: NoSchedule}]}}
    - {spec: {taints: [{key: a, effect: Never}]}}
  selectors: [spec.unschedulable=true, spec.podCIDR=x]
persistentvolumeclaims:
  kind: PersistentVolumeClaim
  minimal: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  full:
    spec:
      accessModes: [ReadWriteOnce, ReadOnlyMany]
      resources: {requests: {storage: 1Gi}, limits: {storage: 2Gi}}
      selector: {matchLabels: {a: b}, matchExpressions: [{key: c, operator: In, values: [d]}]}
      storageClassName: fast
      volumeMode: Filesystem
      volumeAttributesClassName: gold
      dataSource: {kind: PersistentVolumeClaim, name: other}
  status: {phase: Pending, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, conditions: [{type: Resizing, status: "True"}]}
  mistakes:
    - {}
    - {spec: {accessModes: [ReadWriteOnce]}}
    - {spec: {accessModes: [ReadWriteOncePod, ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
    - {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: "0"}}}}
persistentvolumes:
  kind: PersistentVolume
  cluster: true
  minimal: {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /tmp/a}}}
  full:
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Gi}
      csi: {driver: example.com, volumeHandle: v, fsType: ext4, readOnly: true, volumeAttributes: {a: b}, nodePublishSecretRef: {name: s, namespace: n}}
      claimRef: {apiVersion: v1, kind: PersistentVolumeClaim, namespace: n, name: c}
      mountOptions: [hard]
      nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]}}
      persistentVolumeReclaimPolicy: Retain
      storageClassName: fast
      volumeMode: Filesystem
  status: {phase: Available, message: fine, reason: Created}
  mistakes:
    - {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}}}
    - {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /a}, nfs: {server: a, path: /b}}}
    - {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: ../a}}}
    - {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /}, persistentVolumeReclaimPolicy: Recycle}}
    - {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, local: {path: /a}}}
    - {spec: {accessModes: [ReadWriteOnce], capacity: {cpu: "1"}, hostPath: {path: /a}}}
podtemplates:
  kind: PodTemplate
  minimal: {template: {spec: {containers: [{name: a, image: i}]}}}
  full: {template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Always, containers: [{name: a, image: "i:1", ports: [{containerPort: 80}]}]}}}
  mistakes: [{template: {spec: {}}}]
replicationcontrollers:
  kind: ReplicationController
  minimal: {spec: {selector: {a: b}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: i}]}}}}
  full: {spec: {replicas: 2, minReadySeconds: 5, selector: {a: b}, template: {metadata: {labels: {a: b, c: d}}, spec: {restartPolicy: Always, containers: [{name: a, image: "i:1"}]}}}}
  status: {replicas: 2, readyReplicas: 1, observedGeneration: 1}
  scale: true
  mistakes:
    - {spec: {template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: i}]}}}}
    - {spec: {selector: {a: b}}}
    - {spec: {selector: {a: x}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: i}]}}}}
    - {spec: {selector: {a: b}, template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, containers: [{name: a, image: i}]}}}}
  selectors: [status.replicas=0]
resourcequotas:
  kind: ResourceQuota
  minimal: {}
  full:
    spec:
      hard: {pods: "10", requests.cpu: "4", limits.memory: 8Gi, count/deployments.apps: "5", requests.storage: 10Gi}
      scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [high]}]}
  status: {hard: {pods: "10"}, used: {pods: "1"}}
  mistakes:
    - {spec: {hard: {pods: "-1"}}}
    - {spec: {hard: {pods: 500m}}}
    - {spec: {hard: {nonsense: "1"}}}
    - {spec: {hard: {services: "1"}, scopes: [BestEffort]}}
    - {spec: {scopes: [BestEffort, NotBestEffort]}}
    - {spec: {scopes: [Terminating, NotTerminating]}}
secrets:
  kind: Secret
  minimal: {}
  full: {type: Opaque, data: {a: YWJj}, stringData: {b: plain}, immutable: false}
  mistakes:
    - {data: {a: "no base64!"}}
    - {data: {"not a key": YQ==}}
    - {type: kubernetes.io/tls}
    - {type: kubernetes.io/tls, data: {tls.crt: "", tls.key: ""}}
    - {type: kubernetes.io/dockerconfigjson}
    - {type: kubernetes.io/dockerconfigjson, data: {.dockerconfigjson: YQ==}}
    - {type: kubernetes.io/basic-auth}
    - {type: kubernetes.io/ssh-auth}
    - {type: kubernetes.io/service-account-token}
  selectors: [type=Opaque, type!=Opaque, data=x]
serviceaccounts:
  kind: ServiceAccount
  minimal: {}
  full: {automountServiceAccountToken: false, imagePullSecrets: [{name: a}], secrets: [{name: b}]}
services:
  kind: Service
  minimal: {spec: {ports: [{port: 80}]}}
  full:
    spec:
      type: NodePort
      selector: {a: b}
      ports:
        - {name: http, port: 80, targetPort: http, protocol: TCP, appProtocol: http}
        - {name: dns, port: 53, targetPort: 5353, protocol: UDP}
      sessionAffinity: ClientIP
      sessionAffinityConfig: {clientIP: {timeoutSeconds: 100}}
      externalTrafficPolicy: Cluster
      internalTrafficPolicy: Local
      ipFamilyPolicy: SingleStack
      ipFamilies: [IPv4]
      publishNotReadyAddresses: true
      trafficDistribution: PreferClose
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}
  more:
    - {spec: {type: LoadBalancer, ports: [{port: 80}], loadBalancerSourceRanges: [192.0.2.0/24], loadBalancerClass: example.com/lb}}
    - {spec: {type: ExternalName, externalName: example.com}}
    - {spec: {clusterIP: None, selector: {a: b}}}
    - {spec: {clusterIP: None, ports: [{port: 80, targetPort: web}]}}
    - {spec: {ports: [{port: 80}], externalIPs: [192.0.2.2]}}
    - {spec: {type: LoadBalancer, externalTrafficPolicy: Local, ports: [{port: 80}]}}
  mistakes:
    - {}
    - {spec: {}}
    - {spec: {ports: [{port: 80}, {port: 81}]}}
    - {spec: {ports: [{name: a, port: 80}, {name: a, port: 81}]}}
    - {spec: {ports: [{name: a, port: 80}, {name: b, port: 80}]}}
    - {spec: {type: ExternalName}}
    - {spec: {type: ExternalName, externalName: "no host!"}}
    - {spec: {type: NodePort, clusterIP: None, ports: [{port: 80}]}}
    - {spec: {type: LoadBalancer, clusterIP: None, ports: [{port: 80}]}}
    - {spec: {type: NodePort, ports: [{port: 80, nodePort: 80}]}}
    - {spec: {ports: [{port: 80, nodePort: 30080}]}}
    - {spec: {clusterIP: 192.0.2.1, ports: [{port: 80}]}}
    - {spec: {clusterIP: nonsense, ports: [{port: 80}]}}
    - {spec: {externalTrafficPolicy: Local, ports: [{port: 80}]}}
    - {spec: {ipFamilies: [IPv6], ports: [{port: 80}]}}
    - {spec: {ipFamilyPolicy: RequireDualStack, ports: [{port: 80}]}}
    - {spec: {ipFamilies: [IPv4, IPv4], ports: [{port: 80}]}}
    - {spec: {loadBalancerSourceRanges: [192.0.2.0/24], ports: [{port: 80}]}}
    - {spec: {healthCheckNodePort: 30000, ports: [{port: 80}]}}
    - {spec: {allocateLoadBalancerNodePorts: true, ports: [{port: 80}]}}
  selectors: [spec.clusterIP=None, spec.type=NodePort]
