group: networking.k8s.io/v1
ingresses:
  kind: Ingress
  minimal: {spec: {defaultBackend: {service: {name: s, port: {number: 80}}}}}
  full:
    spec:
      ingressClassName: nginx
      tls: [{hosts: [a.example.com], secretName: tls}]
      rules:
        - host: a.example.com
          http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: s, port: {name: http}}}}, {path: /b, pathType: Exact, backend: {resource: {apiGroup: example.com, kind: Bucket, name: b}}}]}
        - {host: "*.example.com"}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ports: [{port: 80, protocol: TCP}]}, {hostname: a.example.com}]}}
  mistakes:
    - {}
    - {spec: {rules: [{http: {paths: []}}]}}
    - {spec: {rules: [{host: 192.0.2.1}]}}
    - {spec: {rules: [{host: "a.*.com"}]}}
    - {spec: {rules: [{http: {paths: [{path: /a, backend: {service: {name: s, port: {number: 80}}}}]}}]}}
    - {spec: {rules: [{http: {paths: [{path: a, pathType: Prefix, backend: {service: {name: s, port: {number: 80}}}}]}}]}}
    - {spec: {rules: [{http: {paths: [{path: //a, pathType: Exact, backend: {service: {name: s, port: {number: 80}}}}]}}]}}
    - {spec: {rules: [{http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: s, port: {number: 80, name: http}}}}]}}]}}
    - {spec: {rules: [{http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: s}}}]}}]}}
    - {metadata: {annotations: {kubernetes.io/ingress.class: a}}, spec: {ingressClassName: b, defaultBackend: {service: {name: s, port: {number: 80}}}}}
ingressclasses:
  kind: IngressClass
  cluster: true
  minimal: {spec: {controller: example.com/c}}
  full: {spec: {controller: example.com/c, parameters: {apiGroup: example.com, kind: P, name: p, scope: Namespace, namespace: n}}}
  mistakes: [{}, {spec: {controller: example.com/c, parameters: {kind: P, name: p, scope: Cluster, namespace: n}}}, {spec: {controller: example.com/c, parameters: {kind: P, name: p, scope: Namespace}}}]
networkpolicies:
  kind: NetworkPolicy
  minimal: {spec: {podSelector: {}}}
  full:
    spec:
      podSelector: {matchLabels: {a: b}}
      policyTypes: [Ingress, Egress]
      ingress: [{from: [{podSelector: {matchLabels: {c: d}}, namespaceSelector: {}}, {ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}], ports: [{port: 80, protocol: TCP}, {port: http}]}]
      egress: [{ports: [{port: 1000, endPort: 2000, protocol: UDP}]}]
  mistakes:
    - {spec: {podSelector: {}, ingress: [{from: [{}]}]}}
    - {spec: {podSelector: {}, ingress: [{from: [{podSelector: {}, ipBlock: {cidr: 10.0.0.0/8}}]}]}}
    - {spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [11.0.0.0/16]}}]}]}}
    - {spec: {podSelector: {}, egress: [{ports: [{port: 10, endPort: 5}]}]}}
    - {spec: {podSelector: {}, egress: [{ports: [{endPort: 5}]}]}}
    - {spec: {podSelector: {}, policyTypes: [Ingress, Egress, Both]}}
  more: [{spec: {podSelector: {}, egress: [{}]}}]
ipaddresses:
  kind: IPAddress
  cluster: true
  names: [192.168.2.3, 192.168.2.4]
  minimal: {spec: {parentRef: {resource: services, name: s, namespace: n}}}
  full: {metadata: {labels: {a: b}}, spec: {parentRef: {group: example.com, resource: things, name: s, namespace: n}}}
  mistakes: [{}, {spec: {parentRef: {}}}]
  selectors: [metadata.name=none]
servicecidrs:
  kind: ServiceCIDR
  cluster: true
  minimal: {spec: {cidrs: [192.168.0.0/24]}}
  full: {spec: {cidrs: [192.168.8.0/24, "fd00:1::/120"]}}
  mistakes: [{}, {spec: {cidrs: [192.168.0.1/24]}}, {spec: {cidrs: [192.168.0.0/24, 192.168.1.0/24]}}, {spec: {cidrs: [nonsense]}}]
