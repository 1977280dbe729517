apiVersion: v1
kind: Service
metadata: {name: postgresql}
spec: {clusterIP: None, selector: {app: postgresql}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql}
spec:
  serviceName: postgresql
  selector: {matchLabels: {app: postgresql}}
  template:
    metadata: {labels: {app: postgresql}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: main
          image: IMAGE
          command:
            - sh
            - -ec
            - |
              if ! test -s $PGDATA/PG_VERSION; then
                initdb --no-sync --auth=trust
                echo 'host all all all trust' >>$PGDATA/pg_hba.conf
              fi
              exec postgres -c listen_addresses='*'
          env: [{name: PGDATA, value: /var/lib/postgresql/data/pgdata}]
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 2, timeoutSeconds: 10}
          resources: {limits: {memory: 256Mi}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
            - {name: socket, mountPath: /var/run/postgresql}
            - {name: shm, mountPath: /dev/shm}
      volumes: [{name: socket, emptyDir: {}}, {name: shm, emptyDir: {medium: Memory}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: units}
data:
  job.service: |
    [Unit]
    DefaultDependencies=no
    [Service]
    ExecStart=sleep infinity
    Restart=always
    DynamicUser=yes
---
apiVersion: v1
kind: Pod
# The finalizer keeps the status for the test.
metadata: {name: systemd, labels: {app: systemd}, finalizers: [kontiki.test/keep]}
spec:
  os: {name: linux}
  containers:
    - name: main
      image: IMAGE
      # A privileged systemd would tune the kernel of the machine that runs the test.
      command: [sh, -ec, "mount --bind -o ro /proc/sys /proc/sys; exec /lib/systemd/systemd --unit=job.service"]
      env: [{name: container, value: other}]
      tty: true
      lifecycle: {stopSignal: SIGRTMIN+3}
      securityContext: {privileged: true}
      volumeMounts:
        - {name: run, mountPath: /run}
        - {name: units, mountPath: /etc/systemd/system/job.service, subPath: job.service}
  volumes: [{name: run, emptyDir: {medium: Memory}}, {name: units, configMap: {name: units}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: buildah}
spec:
  backoffLimit: 0
  template:
    metadata: {labels: {app: buildah}}
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: IMAGE
          workingDir: /context
          command:
            - sh
            - -ec
            - |
              cp /bin/busybox .
              printf '%s\n' 'FROM scratch' 'COPY busybox /' 'RUN ["/busybox", "sh", "-c", "echo built >/note"]' >Containerfile
              buildah build --storage-driver=overlay --network=host --tag=app .
              container=$(buildah from --storage-driver=overlay --pull-never app)
              echo "the image has: $(buildah run --storage-driver=overlay --network=host $container /busybox cat /note)"
          securityContext: {privileged: true}
          volumeMounts: [{name: storage, mountPath: /var/lib/containers}]
      volumes: [{name: storage, emptyDir: {}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: vpn}
data:
  start: |
    mkdir -p /dev/net
    test -c /dev/net/tun || mknod /dev/net/tun c 10 200
    exec openvpn --dev tun --cipher none --auth none --ping 1 --ping-restart 5 "$@"
---
apiVersion: v1
kind: Service
metadata: {name: vpn}
spec: {selector: {role: vpn-server}, ports: [{port: 1194, protocol: UDP}]}
---
apiVersion: v1
kind: Pod
metadata: {name: vpn-server, labels: {app: openvpn, role: vpn-server}}
spec:
  containers:
    - name: main
      image: IMAGE
      command: [sh, -e, /vpn/start]
      args: [--ifconfig, 10.8.0.1, 10.8.0.2]
      securityContext: {capabilities: {add: [NET_ADMIN]}}
      volumeMounts: [{name: vpn, mountPath: /vpn}]
    - name: web
      image: IMAGE
      command: [sh, -c, "echo through the tunnel >/tmp/index.html; exec busybox httpd -f -h /tmp"]
  volumes: [{name: vpn, configMap: {name: vpn}}]
---
apiVersion: v1
kind: Pod
metadata: {name: vpn-client, labels: {app: openvpn}}
spec:
  containers:
    - name: main
      image: IMAGE
      command: [sh, -e, /vpn/start]
      args: [--ifconfig, 10.8.0.2, 10.8.0.1, --remote, vpn, --nobind]
      securityContext: {capabilities: {add: [NET_ADMIN]}}
      volumeMounts: [{name: vpn, mountPath: /vpn}]
  volumes: [{name: vpn, configMap: {name: vpn}}]
---
apiVersion: v1
kind: Pod
metadata: {name: talker, labels: {app: strace}}
spec:
  containers:
    - name: main
      image: IMAGE
      command: [sh, -c, "while sleep 1; do echo talking; done"]
      securityContext: {runAsUser: 1000, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node-exporter}
spec:
  selector: {matchLabels: {app: node-exporter}}
  template:
    metadata: {labels: {app: node-exporter}}
    spec:
      hostNetwork: true
      hostPID: true
      securityContext: {runAsUser: 65534, runAsGroup: 65534, runAsNonRoot: true, fsGroup: 65534}
      containers:
        - name: main
          image: IMAGE
          command: [prometheus-node-exporter, --path.procfs=/host/proc, --path.sysfs=/host/sys, --path.rootfs=/host/root]
          ports: [{name: metrics, containerPort: 9100}]
          readinessProbe: {httpGet: {port: metrics}, periodSeconds: 1}
          securityContext: {readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: proc, mountPath: /host/proc, readOnly: true}
            - {name: sys, mountPath: /host/sys, readOnly: true}
            - {name: root, mountPath: /host/root, readOnly: true, mountPropagation: HostToContainer}
      volumes:
        - {name: proc, hostPath: {path: /proc}}
        - {name: sys, hostPath: {path: /sys}}
        - {name: root, hostPath: {path: /}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: log-collector}
data:
  rsyslog.conf: |
    global(workDirectory="/collected")
    module(load="imfile")
    input(type="imfile" file="/var/log/containers/talker_*.log" tag="pods")
    action(type="omfile" file="/collected/all")
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: log-collector}
spec:
  selector: {matchLabels: {app: log-collector}}
  template:
    metadata: {labels: {app: log-collector}}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, supplementalGroups: [0]}
      containers:
        - name: main
          image: IMAGE
          command: [rsyslogd, -n, -iNONE, -f/settings/rsyslog.conf]
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: logs, mountPath: /var/log, readOnly: true}
            - {name: settings, mountPath: /settings}
            - {name: collected, mountPath: /collected}
      volumes:
        - {name: logs, hostPath: {path: /var/log}}
        - {name: settings, configMap: {name: log-collector}}
        - {name: collected, emptyDir: {}}
