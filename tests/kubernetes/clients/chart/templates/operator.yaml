{{- $ca := genCA "sites" 1 }}
{{- $certificate := genSignedCert "sites" nil (list (printf "sites.%s.svc" .Release.Namespace)) 1 $ca }}
apiVersion: v1
kind: Secret
metadata: {name: sites}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: sites}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: sites}
rules:
- {apiGroups: [example.com], resources: [sites, sites/status], verbs: [get, list, watch, update]}
- {apiGroups: [""], resources: [configmaps, events], verbs: [list, watch, create, patch]}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: sites}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sites}
subjects:
- {kind: ServiceAccount, name: sites, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sites}
spec:
  selector: {matchLabels: {app: sites}}
  template:
    metadata: {labels: {app: sites}}
    spec:
      serviceAccountName: sites
      securityContext: {runAsUser: 65534}
      containers:
      - name: operator
        image: busybox
        imagePullPolicy: Never
        command: [/operator]
        readinessProbe: {httpGet: {path: /readyz, port: 8081}, periodSeconds: 1, timeoutSeconds: 10}
        volumeMounts:
        - {name: program, mountPath: /operator, readOnly: true}
        - {name: certificate, mountPath: /tmp/k8s-webhook-server/serving-certs}
      volumes:
      - {name: program, hostPath: {type: File, path: {{ quote .Values.program }} } }
      - {name: certificate, secret: {secretName: sites}}
---
apiVersion: v1
kind: Service
metadata: {name: sites}
spec:
  selector: {app: sites}
  ports: [{port: 443, targetPort: 9443}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: sites}
webhooks:
- name: sites.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  rules: [{operations: [CREATE, UPDATE], apiGroups: [example.com], apiVersions: [v1], resources: [sites]}]
  clientConfig:
    caBundle: {{ b64enc $ca.Cert }}
    service: {name: sites, path: /admit, namespace: {{ quote .Release.Namespace }} }
