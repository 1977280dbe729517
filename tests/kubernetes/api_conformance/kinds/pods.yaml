pods:
  kind: Pod
  minimal: {spec: {containers: [{name: a, image: busybox}]}}
  full:
    metadata: {labels: {a: b}, annotations: {c: d}}
    spec:
      activeDeadlineSeconds: 100
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchFields: [{key: metadata.name, operator: In, values: [n]}]}}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {a: b}}}]
      automountServiceAccountToken: false
      containers:
        - name: main
          image: registry.example.com/app:1.0
          imagePullPolicy: IfNotPresent
          command: [sh, -c]
          args: ["true"]
          workingDir: /srv
          ports: [{name: http, containerPort: 80, protocol: TCP}, {containerPort: 53, protocol: UDP, hostPort: 5353}]
          env:
            - {name: PLAIN, value: x}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu, containerName: main}}}
            - {name: SECRET, valueFrom: {secretKeyRef: {name: s, key: k, optional: true}}}
          envFrom: [{prefix: P_, configMapRef: {name: c}}]
          resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: "1", memory: 128Mi}}
          volumeMounts: [{name: data, mountPath: /data, subPath: a}, {name: config, mountPath: /config, readOnly: true}]
          livenessProbe: {httpGet: {path: /live, port: http}, initialDelaySeconds: 1, periodSeconds: 5}
          readinessProbe: {tcpSocket: {port: 80}, failureThreshold: 2}
          startupProbe: {exec: {command: ["true"]}}
          lifecycle: {preStop: {sleep: {seconds: 1}}, postStart: {exec: {command: ["true"]}}}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: {runAsUser: 1000, capabilities: {add: [NET_ADMIN], drop: [ALL]}, allowPrivilegeEscalation: true, readOnlyRootFilesystem: true}
      dnsPolicy: None
      dnsConfig: {nameservers: [192.0.2.1], searches: [example.com], options: [{name: ndots, value: "2"}]}
      hostAliases: [{ip: 192.0.2.3, hostnames: [a.example]}]
      hostname: web
      subdomain: sub
      imagePullSecrets: [{name: pull}]
      initContainers: [{name: init, image: "busybox:latest"}, {name: sidecar, image: busybox, restartPolicy: Always}]
      nodeSelector: {disk: ssd}
      preemptionPolicy: PreemptLowerPriority
      restartPolicy: OnFailure
      securityContext: {runAsNonRoot: true, fsGroup: 100, fsGroupChangePolicy: OnRootMismatch, supplementalGroups: [5], seccompProfile: {type: RuntimeDefault}, sysctls: [{name: net.ipv4.ip_forward, value: "1"}]}
      terminationGracePeriodSeconds: 5
      tolerations: [{key: a, operator: Equal, value: b, effect: NoSchedule}, {key: c, operator: Exists, effect: NoExecute, tolerationSeconds: 5}]
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {a: b}}}]
      volumes:
        - {name: data, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: config, configMap: {name: c, items: [{key: k, path: p}]}}
        - {name: secret, secret: {secretName: s, defaultMode: 256}}
        - {name: host, hostPath: {path: /var/log}}
        - {name: claim, persistentVolumeClaim: {claimName: c}}
        - {name: mix, projected: {sources: [{serviceAccountToken: {path: token}}, {downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}]}}
        - {name: own, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}
  status:
    phase: Running
    podIP: 10.1.0.9
    podIPs: [{ip: 10.1.0.9}]
    conditions: [{type: Ready, status: "True"}]
    containerStatuses: [{name: main, image: i, imageID: "", ready: true, restartCount: 0, state: {running: {startedAt: "2020-01-01T00:00:00Z"}}}]
  more:
    - {spec: {hostNetwork: true, containers: [{name: a, image: i, ports: [{containerPort: 80}]}]}}
    - {spec: {containers: [{name: a, image: i, resources: {limits: {cpu: "1", memory: 1Gi}}}]}}
    - {spec: {containers: [{name: a, image: i}], volumes: [{name: a}]}}
    - {spec: {containers: [{name: a, image: i}], os: {name: linux}, schedulingGates: [{name: example.com/gate}]}}
    - {spec: {containers: [{name: a, image: i}], resources: {requests: {cpu: "1"}}}}
  mistakes:
    - {}
    - {spec: {containers: []}}
    - {spec: {containers: [{}]}}
    - {spec: {containers: [{name: a}]}}
    - {spec: {containers: [{name: a, image: i}, {name: a, image: i}]}}
    - {spec: {containers: [{name: a, image: " i"}]}}
    - {spec: {containers: [{name: a, image: i, resources: {requests: {cpu: "2"}, limits: {cpu: "1"}}}]}}
    - {spec: {containers: [{name: a, image: i, resources: {requests: {cpu: "-1"}}}]}}
    - {spec: {containers: [{name: a, image: i, resources: {requests: {cpu: nonsense}}}]}}
    - {spec: {containers: [{name: a, image: i, resources: {requests: {nonsense: "1"}}}]}}
    - {spec: {containers: [{name: a, image: i, resources: {requests: {example.com/gpu: "1"}}}]}}
    - {spec: {containers: [{name: a, image: i, volumeMounts: [{name: missing, mountPath: /a}]}]}}
    - {spec: {containers: [{name: a, image: i, volumeMounts: [{name: v, mountPath: /a}, {name: v, mountPath: /a}]}], volumes: [{name: v, emptyDir: {}}]}}
    - {spec: {containers: [{name: a, image: i}], volumes: [{name: v, emptyDir: {}}, {name: v, emptyDir: {}}]}}
    - {spec: {containers: [{name: a, image: i}], volumes: [{name: v, emptyDir: {}, hostPath: {path: /}}]}}
    - {spec: {containers: [{name: a, image: i, ports: [{containerPort: 80, name: x}, {containerPort: 81, name: x}]}]}}
    - {spec: {containers: [{name: a, image: i, ports: [{containerPort: 80, hostPort: 80}, {containerPort: 81, hostPort: 80}]}]}}
    - {spec: {hostNetwork: true, containers: [{name: a, image: i, ports: [{containerPort: 80, hostPort: 81}]}]}}
    - {spec: {containers: [{name: a, image: i, livenessProbe: {}}]}}
    - {spec: {containers: [{name: a, image: i, livenessProbe: {exec: {command: [a]}, httpGet: {port: 1}}}]}}
    - {spec: {containers: [{name: a, image: i, livenessProbe: {exec: {command: [a]}, successThreshold: 2}}]}}
    - {spec: {containers: [{name: a, image: i, env: [{name: A, value: x, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]}]}}
    - {spec: {containers: [{name: a, image: i, env: [{name: A, valueFrom: {fieldRef: {fieldPath: spec.nonsense}}}]}]}}
    - {spec: {containers: [{name: a, image: i}], serviceAccountName: missing}}
    - {spec: {containers: [{name: a, image: i}], priorityClassName: missing}}
    - {spec: {containers: [{name: a, image: i}], runtimeClassName: missing}}
    - {spec: {containers: [{name: a, image: i}], dnsPolicy: None}}
    - {spec: {containers: [{name: a, image: i}], initContainers: [{name: a, image: i}]}}
    - {spec: {containers: [{name: a, image: i}], initContainers: [{name: b, image: i, livenessProbe: {exec: {command: [a]}}}]}}
    - {spec: {containers: [{name: a, image: i, restartPolicy: Always}]}}
    - {spec: {containers: [{name: a, image: i}], ephemeralContainers: [{name: b, image: i}]}}
    - {spec: {containers: [{name: a, image: i}], tolerations: [{operator: Equal}]}}
    - {spec: {containers: [{name: a, image: i}], tolerations: [{key: a, operator: Exists, value: b}]}}
    - {spec: {containers: [{name: a, image: i, securityContext: {privileged: true, allowPrivilegeEscalation: false}}]}}
    - {spec: {hostUsers: false, hostNetwork: true, containers: [{name: a, image: i}]}}
    - {spec: {os: {name: windows}, securityContext: {runAsUser: 1}, containers: [{name: a, image: i}]}}
    - {spec: {nodeName: "{id}-gone", containers: [{name: a, image: i}]}}
    - {metadata: {annotations: {"Bad Key": x}}, spec: {containers: [{name: a, image: i}]}}
  selectors: [status.phase=Pending, spec.nodeName=, "spec.restartPolicy=Always,status.phase!=Running", spec.hostNetwork=true, spec.serviceAccountName=default, status.podIP=1.2.3.4, spec.priority=0]
