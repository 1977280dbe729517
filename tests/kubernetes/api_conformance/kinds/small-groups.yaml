coordination.k8s.io/v1 leases:
  kind: Lease
  minimal: {}
  full: {spec: {holderIdentity: a, leaseDurationSeconds: 10, acquireTime: "2020-01-01T00:00:00.000000Z", renewTime: "2020-01-01T00:00:01.123456Z", leaseTransitions: 1}}
  mistakes: [{spec: {leaseDurationSeconds: 0}}, {spec: {leaseTransitions: -1}}, {spec: {renewTime: yesterday}}, {spec: {preferredHolder: a}}]
discovery.k8s.io/v1 endpointslices:
  kind: EndpointSlice
  minimal: {addressType: IPv4, endpoints: []}
  full:
    addressType: IPv4
    ports: [{name: http, port: 80, protocol: TCP, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]
    endpoints: [{addresses: [10.1.0.2], hostname: a, nodeName: n, zone: z, conditions: {ready: true, serving: true, terminating: false}, hints: {forZones: [{name: z}]}, targetRef: {kind: Pod, name: p}}]
  mistakes:
    - {endpoints: []}
    - {addressType: IPv4, endpoints: [{addresses: []}]}
    - {addressType: IPv4, endpoints: [{addresses: ["::1"]}]}
    - {addressType: IPv6, endpoints: [{addresses: [10.1.0.2]}]}
    - {addressType: IPv4, endpoints: [], ports: [{port: 1}, {port: 2}]}
events.k8s.io/v1 events:
  kind: Event
  minimal: {eventTime: "2020-01-01T00:00:00.000000Z", reportingController: example.com/c, reportingInstance: c-1, action: Done, reason: Because, type: Normal, regarding: {namespace: "{id}"}}
  full: {eventTime: "2020-01-01T00:00:00.000000Z", reportingController: example.com/c, reportingInstance: c-1, action: Done, reason: Because, type: Warning, note: text, regarding: {kind: Pod, name: p, namespace: "{id}"}, related: {kind: Node, name: n}, series: {count: 2, lastObservedTime: "2020-01-01T00:00:05.000000Z"}}
  mistakes: [{}, {eventTime: "2020-01-01T00:00:00.000000Z", regarding: {namespace: "{id}"}}]
node.k8s.io/v1 runtimeclasses:
  kind: RuntimeClass
  cluster: true
  minimal: {handler: runc}
  full: {handler: kata, overhead: {podFixed: {cpu: 100m, memory: 10Mi}}, scheduling: {nodeSelector: {a: b}, tolerations: [{key: a, operator: Exists, effect: NoSchedule}]}}
  mistakes: [{}, {handler: "Bad Handler"}, {handler: a, scheduling: {tolerations: [{key: a, operator: Exists}, {key: a, operator: Exists}]}}]
scheduling.k8s.io/v1 priorityclasses:
  kind: PriorityClass
  cluster: true
  minimal: {value: 1000}
  full: {value: 5, globalDefault: false, description: text, preemptionPolicy: Never}
  mistakes: [{}, {value: 1000000001}, {value: 2000000000}, {value: 5, preemptionPolicy: Maybe}]
flowcontrol.apiserver.k8s.io/v1 flowschemas:
  kind: FlowSchema
  cluster: true
  minimal: {spec: {priorityLevelConfiguration: {name: workload-low}}}
  full:
    spec:
      priorityLevelConfiguration: {name: workload-low}
      matchingPrecedence: 9000
      distinguisherMethod: {type: ByNamespace}
      rules:
        - subjects: [{kind: User, user: {name: nobody}}, {kind: Group, group: {name: nobodies}}, {kind: ServiceAccount, serviceAccount: {name: a, namespace: b}}]
          resourceRules: [{apiGroups: [""], resources: [pods], verbs: [list], namespaces: ["*"], clusterScope: true}]
          nonResourceRules: [{nonResourceURLs: [/nothing], verbs: [get]}]
  status: {conditions: [{type: Dangling, status: "False", reason: Found}]}
  mistakes: [{}, {spec: {priorityLevelConfiguration: {name: a}, rules: [{}]}}, {spec: {priorityLevelConfiguration: {name: a}, matchingPrecedence: 10001}}]
flowcontrol.apiserver.k8s.io/v1 prioritylevelconfigurations:
  kind: PriorityLevelConfiguration
  cluster: true
  minimal: {spec: {type: Limited}}
  full: {spec: {type: Limited, limited: {nominalConcurrencyShares: 1, lendablePercent: 50, borrowingLimitPercent: 10, limitResponse: {type: Queue, queuing: {queues: 8, handSize: 2, queueLengthLimit: 10}}}}}
  mistakes: [{}, {spec: {type: Limited, exempt: {}}}, {spec: {type: Exempt, limited: {}}}, {spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {queues: 2, handSize: 5}}}}}]
storagemigration.k8s.io/v1 storageversionmigrations:
  kind: StorageVersionMigration
  cluster: true
  minimal: {spec: {resource: {group: example.com, resource: things}}}
  full: {metadata: {labels: {a: b}}, spec: {resource: {group: apps, resource: deployments}}}
  mistakes: [{}, {spec: {resource: {}}}]
apiregistration.k8s.io/v1 apiservices:
  kind: APIService
  cluster: true
  names: ["v1.{id}.example.com", "v2.{id}.example.com"]
  minimal: {spec: {group: "{id}.example.com", version: v1, groupPriorityMinimum: 100, versionPriority: 10}}
  full: {spec: {group: "{id}.example.com", version: v2, groupPriorityMinimum: 100, versionPriority: 10, insecureSkipTLSVerify: true, service: {namespace: n, name: s, port: 8443}}}
  mistakes: [{}, {spec: {group: a.example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 10}}]
certificates.k8s.io/v1 clustertrustbundles:
  kind: ClusterTrustBundle
  cluster: true
  minimal: {spec: {trustBundle: &pem "-----BEGIN CERTIFICATE-----\nMIIBITCB1KADAgECAgEBMAUGAytlcDAPMQ0wCwYDVQQDDARyb290MCAXDTI2MTIx\nNzE5NDI1MFoYDzIxMjYxMTIzMTk0MjUwWjAPMQ0wCwYDVQQDDARyb290MCowBQYD\nK2VwAyEAnjHONnrAcQiYQS22S8pLpN7Y0jNy57hPKzDWmilprRCjUzBRMB0GA1Ud\nDgQWBBS977tGiDuM9PudMlTfJ+9mxhTNZjAfBgNVHSMEGDAWgBS977tGiDuM9Pud\nMlTfJ+9mxhTNZjAPBgNVHRMBAf8EBTADAQH/MAUGAytlcANBAFw5WqbE9MgP4nK6\ngy0fviTr/u4JeEI9w2uagaV1Ln/wex+vFzV0IZatV7eHtSkLiD8U8DeWoRM8ZBDI\nWcR5JgI=\n-----END CERTIFICATE-----\n"}}
  full: {metadata: {labels: {a: b}}, spec: {trustBundle: *pem}}
  mistakes: [{}, {spec: {trustBundle: nonsense}}, {spec: {signerName: example.com/s, trustBundle: *pem}}]
resource.k8s.io/v1 deviceclasses:
  kind: DeviceClass
  cluster: true
  minimal: {}
  full: {spec: {selectors: [{cel: {expression: "device.driver == 'gpu.example.com'"}}], config: [{opaque: {driver: gpu.example.com, parameters: {a: b}}}], extendedResourceName: example.com/gpu}}
  mistakes: [{spec: {selectors: [{}]}}, {spec: {selectors: [{cel: {expression: "1 +"}}]}}, {spec: {config: [{}]}}]
resource.k8s.io/v1 devicetaintrules:
  kind: DeviceTaintRule
  cluster: true
  minimal: {spec: {taint: {key: example.com/a, effect: NoSchedule}}}
  full: {spec: {deviceSelector: {driver: gpu.example.com, pool: p, device: d}, taint: {key: example.com/a, value: b, effect: NoExecute, timeAdded: "2020-01-01T00:00:00Z"}}}
  mistakes: [{}, {spec: {taint: {key: a, effect: Never}}}]
resource.k8s.io/v1 resourceclaims:
  kind: ResourceClaim
  minimal: {spec: &claim {devices: {requests: [{name: r, exactly: {deviceClassName: c}}]}}}
  full:
    spec: &bigger
      devices:
        requests: [{name: r, exactly: {deviceClassName: c, allocationMode: ExactCount, count: 2, selectors: [{cel: {expression: "true"}}]}}, {name: s, firstAvailable: [{name: x, deviceClassName: c}]}]
        constraints: [{requests: [r], matchAttribute: example.com/numa}]
        config: [{requests: [r], opaque: {driver: gpu.example.com, parameters: {a: b}}}]
  status: {reservedFor: [], devices: []}
  mistakes: [{spec: {devices: {requests: [{name: r}]}}}, {spec: {devices: {requests: [{name: r, exactly: {}}]}}}, {spec: {devices: {requests: [{name: r, exactly: {deviceClassName: c}}, {name: r, exactly: {deviceClassName: c}}]}}}]
resource.k8s.io/v1 resourceclaimtemplates:
  kind: ResourceClaimTemplate
  minimal: {spec: {spec: *claim}}
  full: {spec: {metadata: {labels: {a: b}}, spec: *bigger}}
resource.k8s.io/v1 resourceslices:
  kind: ResourceSlice
  cluster: true
  minimal: {spec: {nodeName: n, driver: gpu.example.com, pool: {name: n, resourceSliceCount: 1}}}
  full: {spec: {nodeName: n, driver: gpu.example.com, pool: {name: n, generation: 2, resourceSliceCount: 1}, devices: [{name: gpu-0, attributes: {model: {string: a}, cores: {int: 4}, fast: {bool: true}, api: {version: 1.2.3}}, capacity: {memory: {value: 8Gi}}}]}}
  mistakes: [{}, {spec: {driver: gpu.example.com, pool: {name: n, resourceSliceCount: 1}}}, {spec: {nodeName: n, allNodes: true, driver: gpu.example.com, pool: {name: n, resourceSliceCount: 1}}}]
  selectors: [spec.nodeName=n, spec.driver=gpu.example.com]
certificates.k8s.io/v1 certificatesigningrequests:
  kind: CertificateSigningRequest
  cluster: true
  minimal: {spec: {signerName: example.com/s, usages: [client auth], request: &csr LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHY01GQUNBUUF3SFRFTk1Bc0dBMVVFQ2d3RVpHVjJjekVNTUFvR0ExVUVBd3dEWVc1dU1Db3dCUVlESzJWdwpBeUVBbmpIT05uckFjUWlZUVMyMlM4cExwTjdZMGpOeTU3aFBLekRXbWlscHJSQ2dBREFGQmdNclpYQURRUURtCnpNK3FsaFVSQTBKMG81VGFwMGp2b0pnQUZNenpwSTcySW9JSHlYY0V5YU9uc0t1NFNqWkhDVjZweTcrWHVJVHoKVkNzUElYTytMbWxQYU8yZlRuc0EKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}}
  full: {spec: {signerName: kubernetes.io/kube-apiserver-client, usages: [client auth, digital signature], expirationSeconds: 3600, request: *csr}}
  mistakes:
    - {}
    - {spec: {signerName: example.com/s, usages: [client auth], request: YQ==}}
    - {spec: {signerName: nosuch, usages: [client auth], request: *csr}}
    - {spec: {signerName: example.com/s, request: *csr}}
    - {spec: {signerName: example.com/s, usages: [client auth, client auth], request: *csr}}
    - {spec: {signerName: example.com/s, usages: [client auth], expirationSeconds: 5, request: *csr}}
  selectors: [spec.signerName=example.com/s]
