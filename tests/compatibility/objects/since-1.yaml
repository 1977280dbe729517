---
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: sales}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop, annotations: {note: "Grüße\n"}}
data: {color: blue}
binaryData: {bytes: /wBiaW5hcnk=}
---
apiVersion: v1
kind: Secret
metadata: {name: password, namespace: shop}
stringData: {password: secret}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: clerk, namespace: shop}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: outside, namespace: shop}
subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{port: 5432}]}]
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: leader, namespace: shop}
spec: {holderIdentity: first, leaseDurationSeconds: 15}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: web, namespace: shop}
spec:
  replicas: 1
  selector: {app: web}
  template:
    metadata: {labels: {app: web}}
    spec: {nodeSelector: {never: scheduled}, containers: [{name: main, image: greeter}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: report, namespace: shop}
spec:
  template:
    spec: {restartPolicy: Never, nodeSelector: {never: scheduled}, containers: [{name: main, image: greeter}]}
---
# Pods with the label `keeps: data` copy a file of the image to their volume, or report the copy that they find there.
apiVersion: v1
kind: Pod
metadata: {name: empty-dir, labels: {keeps: data}}
spec:
  tolerations: [{operator: Exists}]
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: greeter
      imagePullPolicy: Never
      command: [/tools/busybox, sh, -c]
      args: ['read -r note </data/note && echo "found $note" || { /tools/busybox cp /greeting /data/note && echo wrote; };
        exec /tools/busybox sleep 1000000']
      volumeMounts: [{name: tools, mountPath: /tools}, {name: data, mountPath: /data}]
  volumes: [{name: tools, hostPath: {path: /srv/tools}}, {name: data, emptyDir: {}}]
