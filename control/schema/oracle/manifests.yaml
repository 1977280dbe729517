apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels: {app: web, tier: front}
  annotations: {owner: team, note: text}
  finalizers: [example.com/a, example.com/b]
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  strategy: {type: rollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 25%}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {disk: ssd, zone: a}
      tolerations: [{key: a, operator: exists}, {key: b, value: c}]
      imagePullSecrets: [{name: one}, {name: two}]
      volumes:
      - {name: data, emptyDir: {}}
      - {name: config, configMap: {name: web, items: [{key: a, path: a}]}}
      containers:
      - name: web
        image: web
        args: [serve, fast]
        env: [{name: A, value: a}, {name: B, value: b}, {name: C, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        ports: [{containerPort: 80, name: http}, {containerPort: 81, protocol: UDP}, {containerPort: 80, protocol: SCTP}]
        resources: {limits: {cpu: 100m, memory: 1Gi}, requests: {cpu: 50m}}
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config, readOnly: true}]
      - {name: side, image: side, livenessProbe: {httpGet: {port: 80, path: /}, periodSeconds: 3}}
status: {replicas: 1, conditions: [{type: Available, status: unknown}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: one
  labels: {app: one}
  ownerReferences: [{apiVersion: v1, kind: Node, name: node, uid: u1}, {apiVersion: v1, kind: Node, name: m, uid: u2, controller: true}]
spec:
  restartPolicy: never
  terminationGracePeriodSeconds: 5
  hostAliases: [{ip: 10.0.0.1, hostnames: [a, b]}, {ip: 10.0.0.2, hostnames: [c]}]
  securityContext: {runAsUser: 1, supplementalGroups: [1, 2]}
  affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {}}]}}
  initContainers: [{name: init, image: init, command: [true-ish]}]
  containers:
  - {name: a, image: a, securityContext: {capabilities: {add: [one, two]}}}
  - {name: b, image: b, envFrom: [{configMapRef: {name: x}}], lifecycle: {preStop: {exec: {command: [a]}}}}
  - {name: c, image: c}
status:
  phase: running
  podIPs: [{ip: 10.0.0.3}]
  conditions: [{type: Ready, status: unknown}, {type: Initialized, status: unknown, reason: because}]
---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {a: b}}
spec:
  type: clusterIP
  selector: {app: web, tier: front}
  externalIPs: [10.0.0.1, 10.0.0.2]
  ports:
  - {name: http, port: 80, targetPort: http}
  - {name: dns, port: 53, protocol: UDP, targetPort: 5353}
  - {name: dns-tcp, port: 53, protocol: TCP}
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 10}}
status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, labels: {a: b, c: d}}
immutable: false
data: {a: one, b: two, c: three, d.txt: four}
binaryData: {e: AAAA}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  minReplicas: 1
  maxReplicas: 5
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
  behavior: {scaleDown: {stabilizationWindowSeconds: 5, policies: [{type: Pods, value: 1, periodSeconds: 5}]}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [readWriteOnce, readOnlyMany]
  storageClassName: fast
  claimRef: {namespace: default, name: data, kind: PersistentVolumeClaim}
  mountOptions: [a, b]
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: in, values: [b]}]}]}}
  hostPath: {path: /x}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: fast
  defaultBackend: {service: {name: web, port: {number: 80}}}
  tls: [{hosts: [a, b], secretName: s}]
  rules: [{host: a, http: {paths: [{path: /, pathType: prefix, backend: {service: {name: web, port: {name: http}}}}]}}]
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: w, labels: {a: b, c: d}, finalizers: [example.com/a]}
spec:
  size: 3
  colour: red
  parts: [{name: a, count: 1}, {name: b}]
  nested: {one: {two: {three: four}}, empty: {}, list: [1, 2]}
  flag: true
status: {ready: true}
---
apiVersion: example.com/v1
kind: Gadget
metadata: {name: g, labels: {a: b, c: d}, finalizers: [example.com/a]}
spec:
  size: 3
  colour: red
  ports: [{port: 80, name: http}, {port: 80, protocol: UDP}, {port: 81, protocol: TCP}]
  zones: [a, b, c]
  args: [a, b]
  selector: {a: b, c: d}
  limits: {cpu: 1, memory: 1Gi}
  free: {known: {a: b, more: c}, other: {one: {two: three}}, list: [1, 2]}
status: {ready: true}
