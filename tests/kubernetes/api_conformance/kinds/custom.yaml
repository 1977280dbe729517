# Custom kinds. `version` is the version in their definition.
group: "{id}.example.com/v1"
# Limits, formats and defaults.
widgets:
  kind: Widget
  version:
    subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}}
    selectableFields: [{jsonPath: .spec.color}, {jsonPath: .spec.replicas}]
    additionalPrinterColumns: [{name: Color, type: string, jsonPath: .spec.color}, {name: Weight, type: number, priority: 1, jsonPath: .spec.weight}]
  schema:
    required: [spec]
    properties:
      spec:
        type: object
        required: [color]
        properties:
          color: {type: string, enum: [red, green]}
          replicas: {type: integer, format: int32, minimum: 0, maximum: 10, default: 1}
          weight: {type: number, minimum: 0, exclusiveMinimum: true, multipleOf: 0.5}
          shiny: {type: boolean, default: false}
          code: {type: string, pattern: "^[a-z]+$", minLength: 2, maxLength: 8}
          note: {type: string, nullable: true, default: none}
          port: {x-kubernetes-int-or-string: true}
          since: {type: string, format: date-time}
          timeout: {type: string, format: duration}
          address: {type: string, format: ipv4}
          network: {type: string, format: cidr}
          key: {type: string, format: byte}
          tags: {type: array, minItems: 1, maxItems: 2, items: {type: string, maxLength: 5}}
          sizes: {type: object, maxProperties: 2, additionalProperties: {type: integer, minimum: 1}}
          source:
            type: object
            oneOf: [{required: [file]}, {required: [url]}]
            properties: {file: {type: string, not: {enum: [""]}}, url: {type: string}, retries: {type: integer, default: 3}}
      status: {type: object, properties: {replicas: {type: integer, minimum: 0}, selector: {type: string}, phase: {type: string, enum: [Up, Down]}}}
  minimal: {spec: {color: red}}
  full:
    spec: {color: green, replicas: 2, weight: 1.5, shiny: true, code: abc, note: hello, port: 80, since: "2020-01-02T03:04:05Z", timeout: 5s,
           address: 192.0.2.1, network: 192.0.2.0/24, key: YWJj, tags: [a, b], sizes: {s: 1, m: 2}, source: {file: f, retries: 1}}
  status: {replicas: 1, selector: a=b, phase: Up}
  scale: true
  selectors: [spec.color=red, spec.color!=red, spec.replicas=2]
# Lists and maps that merge in different ways, and parts without a schema.
meshes:
  kind: Mesh
  cluster: true
  schema:
    properties:
      spec:
        type: object
        properties:
          ports:
            type: array
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [port, protocol]
            items: {type: object, required: [port], properties: {port: {type: integer}, protocol: {type: string, default: TCP}, name: {type: string}}}
          zones: {type: array, x-kubernetes-list-type: set, items: {type: string}}
          steps: {type: array, items: {type: object, properties: {run: {type: string}}}}
          selector: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}}
          peers: {type: object, additionalProperties: {type: object, properties: {weight: {type: integer, default: 1}, host: {type: string}}}}
          values: {type: object, x-kubernetes-preserve-unknown-fields: true, properties: {known: {type: object, properties: {a: {type: string}}}}}
          template: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  minimal: {}
  full:
    spec:
      ports: [{port: 80, protocol: TCP, name: web}, {port: 53, protocol: UDP}]
      zones: [a, b]
      steps: [{run: one}]
      selector: {app: a}
      peers: {east: {weight: 2, host: e}}
      values: {known: {a: b}, free: {deep: [1]}}
      template: {apiVersion: v1, kind: Pod, metadata: {name: p, labels: {a: b}}}
# Rules.
budgets:
  kind: Budget
  schema:
    x-kubernetes-validations: [{rule: "self.metadata.name.size() < 20", message: the name is too long}]
    properties:
      spec:
        type: object
        required: [min, max]
        x-kubernetes-validations:
        - {rule: "self.min <= self.max", messageExpression: "'min must not exceed %d'.format([self.max])", fieldPath: .min}
        - {rule: "has(self.owner) == has(oldSelf.owner)", message: the owner cannot be added or removed, reason: FieldValueForbidden}
        - {rule: "!has(self.fallback) || has(self.items) && self.items.exists(i, i.name == self.fallback)", reason: FieldValueRequired}
        properties:
          min: {type: integer, x-kubernetes-validations: [{rule: "self >= 0"}]}
          max: {type: integer, x-kubernetes-validations: [{rule: "self >= oldSelf", message: may only grow}]}
          owner: {type: string, maxLength: 20, x-kubernetes-validations: [{rule: "self == oldSelf", message: is immutable}]}
          tier: {type: string, maxLength: 20, x-kubernetes-validations: [{rule: "self == 'gold' || oldSelf.hasValue()", optionalOldSelf: true}]}
          fallback: {type: string, maxLength: 20}
          memory: {type: string, maxLength: 20, x-kubernetes-validations: [{rule: "isQuantity(self) && quantity(self).isLessThan(quantity('2Gi'))"}]}
          share: {x-kubernetes-int-or-string: true, x-kubernetes-validations: [{rule: "type(self) == string ? self.endsWith('%') : self > 0"}]}
          items:
            type: array
            maxItems: 4
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [name]
            x-kubernetes-validations: [{rule: "self.map(i, i.cost).sum() < 100"}]
            items:
              type: object
              required: [name, cost]
              properties:
                name: {type: string, maxLength: 20, x-kubernetes-validations: [{rule: "!format.dns1123Label().validate(self).hasValue()"}]}
                cost: {type: integer, x-kubernetes-validations: [{rule: "self <= oldSelf", message: may only shrink}]}
          limits: {type: object, maxProperties: 4, additionalProperties: {type: integer}, x-kubernetes-validations: [{rule: "self.all(k, v, v > 0)"}]}
  minimal: {spec: {min: 0, max: 1}}
  full: {spec: {min: 1, max: 5, owner: me, tier: gold, fallback: a, memory: 1Gi, share: 50%, items: [{name: a, cost: 1}, {name: b, cost: 2}], limits: {cpu: 1}}}
