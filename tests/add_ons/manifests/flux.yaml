apiVersion: v1
kind: Pod
metadata: {name: git, labels: {app: git}}
spec:
  containers:
  - name: git
    image: localhost/env:15
    args:
    - sh
    - -ec
    - |
      mkdir /tmp/cgi-bin
      ln -s /usr/lib/git-core/git-http-backend /tmp/cgi-bin/git
      exec busybox httpd -f -p 8080 -h /tmp
    env: [{name: GIT_PROJECT_ROOT, value: /git}, {name: GIT_HTTP_EXPORT_ALL, value: "1"}]
    volumeMounts: [{name: repository, mountPath: /git/repository, readOnly: true}]
  volumes: [{name: repository, hostPath: {path: REPOSITORY}}]
---
apiVersion: v1
kind: Service
metadata: {name: git}
spec: {selector: {app: git}, ports: [{port: 8080}]}
---
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: repository}
spec: {url: "http://git:8080/cgi-bin/git/repository", ref: {branch: main}, interval: 3s}
---
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: plain}
spec:
  sourceRef: {kind: GitRepository, name: repository}
  path: plain
  targetNamespace: flux-system
  prune: true
  wait: true
  interval: 5s
  timeout: 2m
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: chart}
spec:
  chart: {spec: {chart: chart, sourceRef: {kind: GitRepository, name: repository}, reconcileStrategy: Revision}}
  driftDetection: {mode: enabled}
  interval: 5s
