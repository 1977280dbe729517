apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disks.example.com}
spec:
  attachRequired: true
  podInfoOnMount: true
  storageCapacity: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent, Ephemeral]
  tokenRequests: [{audience: disks}]
---
apiVersion: v1
kind: Secret
metadata: {name: disks, namespace: kube-system}
stringData: {password: sesame}
---
apiVersion: v1
kind: Secret
metadata: {name: growth, namespace: kube-system}
stringData: {password: beanstalk}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: disks}
provisioner: disks.example.com
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
mountOptions: [noatime]
parameters:
  csi.storage.k8s.io/node-stage-secret-name: disks
  csi.storage.k8s.io/node-stage-secret-namespace: kube-system
  csi.storage.k8s.io/node-expand-secret-name: growth
  csi.storage.k8s.io/node-expand-secret-namespace: kube-system
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: disks, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: provisioner}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
---
apiVersion: v1
kind: Pod
metadata: {name: driver}
spec:
  volumes:
    - {name: programs, hostPath: {path: CLIENTS}}
    - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
    - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
    - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/disks, type: DirectoryOrCreate}}
    - {name: disks, hostPath: {path: /var/lib/disks, type: DirectoryOrCreate}}
  containers:
    - name: driver
      image: busybox:1
      command: [/programs/csi-driver, /csi/csi.sock]
      securityContext: {privileged: true}
      volumeMounts:
        - &programs {name: programs, mountPath: /programs, readOnly: true}
        - &socket {name: socket, mountPath: /csi}
        - {name: disks, mountPath: /disks}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
    - name: registrar
      image: busybox:1
      command: [/programs/csi-registrar, --csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/disks/csi.sock]
      volumeMounts: [*programs, *socket, {name: registry, mountPath: /registration}]
    - name: provisioner
      image: busybox:1
      command: [/programs/csi-provisioner, --csi-address=/csi/csi.sock, --enable-capacity, --capacity-ownerref-level=-1]
      env: [{name: NAMESPACE, value: default}]
      volumeMounts: [*programs, *socket]
    - name: resizer
      image: busybox:1
      command: [/programs/csi-resizer, --csi-address=/csi/csi.sock]
      volumeMounts: [*programs, *socket]
