apiVersion: v1
kind: Namespace
metadata: {name: CYCLE}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.CYCLE.soak.example}
spec:
  group: CYCLE.soak.example
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties: {size: {type: integer}}
              x-kubernetes-validations: [{rule: "self.size >= 0 && 'CYCLE' != ''"}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data: {page: CYCLE}
---
apiVersion: v1
kind: Secret
metadata: {name: key}
stringData: {key: CYCLE}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: results}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {}}]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 6
  strategy: {rollingUpdate: {maxSurge: 100%}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: busybox
          imagePullPolicy: Never
          command: [httpd, -f, -v, -h, /site]
          resources: {limits: {memory: 32Mi}}
          readinessProbe: {httpGet: {port: 80, path: /page}, periodSeconds: 1}
          volumeMounts:
            - {name: site, mountPath: /site}
            - {name: key, mountPath: /key}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: site, configMap: {name: site}}
        - {name: key, secret: {secretName: key}}
        - {name: scratch, emptyDir: {medium: Memory}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: batch}
spec:
  completions: 8
  parallelism: 4
  backoffLimit: 100
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: write
          image: busybox
          imagePullPolicy: Never
          command: [sh, -c, "echo done >> /results/log"]
          volumeMounts: [{name: results, mountPath: /results}]
      volumes: [{name: results, persistentVolumeClaim: {claimName: results}}]
