apiVersion: v1
kind: ConfigMap
metadata: {name: nginx}
data:
  nginx.conf: |
    daemon off;
    master_process off;
    pid /tmp/pid;
    events {}
    http {
      access_log off;
      large_client_header_buffers 4 8k;
      proxy_buffer_size 16k;
      proxy_buffers 4 16k;
      server {
        listen 18081;
        location / {
          proxy_pass http://192.0.2.10:18080;
          proxy_http_version 1.1;
          proxy_set_header Host $http_host;
          proxy_set_header X-Request-ID $request_id;
          proxy_set_header X-Real-IP $remote_addr;
          proxy_set_header X-Forwarded-For $remote_addr;
          proxy_set_header X-Forwarded-Host $http_host;
          proxy_set_header X-Forwarded-Port 80;
          proxy_set_header X-Forwarded-Proto $scheme;
          proxy_set_header X-Forwarded-Scheme $scheme;
          proxy_set_header X-Scheme $scheme;
          proxy_set_header Proxy "";
        }
      }
    }
---
apiVersion: v1
kind: Pod
metadata: {name: nginx}
spec:
  hostNetwork: true
  containers:
  - name: nginx
    image: localhost/env:15
    args: [nginx, -e, stderr, -c, /config/nginx.conf]
    volumeMounts: [{name: config, mountPath: /config}]
  volumes: [{name: config, configMap: {name: nginx}}]
---
apiVersion: v1
kind: Service
metadata: {name: echo}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: echo, labels: {kubernetes.io/service-name: echo}}
addressType: IPv4
ports: [{port: 18080}]
endpoints: [{addresses: [192.0.2.10]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: echo}
spec:
  rules:
  - host: echo.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: echo, port: {number: 80}}}}]}
