# Inputs for main.go, whose answers lie in answers.json. `cargo test -p kontiki-schema` compares ours with them.
schemas:
  widget:
    type: object
    required: [spec]
    properties:
      metadata: {type: object}
      spec:
        type: object
        required: [size]
        maxProperties: 40
        properties:
          size: {type: integer, format: int32, minimum: 1, maximum: 10}
          name: {type: string, minLength: 2, maxLength: 5, pattern: '^[a-z]+$'}
          color: {type: string, enum: [red, green], default: green}
          ratio: {type: number, minimum: 0.5, exclusiveMinimum: true, multipleOf: 0.25}
          level: {type: integer, enum: [1, 2]}
          port: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
          when: {type: string, format: date-time}
          address: {type: string, format: ipv4}
          unknown: {type: string, format: no-such-format}
          maybe: {type: string, nullable: true, default: x}
          never: {type: string}
          filled: {type: string, default: x}
          flag: {type: boolean}
          labels: {type: object, additionalProperties: {type: string, maxLength: 3}}
          free: {type: object, x-kubernetes-preserve-unknown-fields: true, properties: {known: {type: object, properties: {a: {type: string}}}}}
          any: {x-kubernetes-preserve-unknown-fields: true}
          bag: {type: object, additionalProperties: true}
          freeList: {type: array, x-kubernetes-preserve-unknown-fields: true, items: {type: object, properties: {known: {type: object, properties: {a: {type: string}}}}}}
          hosts: {type: array, maxItems: 3, minItems: 1, x-kubernetes-list-type: set, items: {type: string}}
          ports:
            type: array
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [port, protocol]
            items:
              type: object
              required: [port]
              properties:
                port: {type: integer}
                protocol: {type: string, default: TCP}
                weight: {type: integer, default: 1}
          choice:
            type: object
            properties: {a: {type: string}, b: {type: string}, c: {type: integer}}
            oneOf: [{required: [a]}, {required: [b]}]
          some:
            type: object
            properties: {a: {type: string}, b: {type: string}}
            anyOf: [{required: [a, b]}, {properties: {a: {enum: [x]}}, required: [a]}]
          all:
            type: object
            properties: {a: {type: integer}}
            allOf: [{properties: {a: {minimum: 3}}}, {properties: {a: {maximum: 5}}}]
          not:
            type: integer
            not: {maximum: 3}
          nested:
            type: object
            default: {}
            properties: {deep: {type: string, default: w}}
          template: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
      status:
        type: object
        properties: {phase: {type: string}}
  rules:
    type: object
    x-kubernetes-validations:
    - {rule: "self.metadata.name.startsWith('a')", message: name must start with a}
    properties:
      spec:
        type: object
        x-kubernetes-validations:
        - {rule: "!has(self.min) || !has(self.max) || self.min <= self.max", messageExpression: "'min ' + string(self.min) + ' exceeds max ' + string(self.max)", fieldPath: .min}
        - {rule: "self.mode == oldSelf.mode", message: mode is immutable, reason: FieldValueForbidden}
        - {rule: "!oldSelf.hasValue() || has(self.mode)", optionalOldSelf: true, message: mode is required now, reason: FieldValueRequired}
        - {rule: "self.items.all(i, i.value > 0)"}
        required: [mode]
        properties:
          mode: {type: string, maxLength: 10}
          min: {type: integer}
          max: {type: integer}
          cpu: {x-kubernetes-int-or-string: true, x-kubernetes-validations: [{rule: "type(self) == int ? self > 0 : quantity(self).isGreaterThan(quantity('100m'))", message: too little}]}
          since: {type: string, format: date-time, x-kubernetes-validations: [{rule: "self > timestamp('2020-01-01T00:00:00Z')", message: too early}]}
          wait: {type: string, format: duration, x-kubernetes-validations: [{rule: "self <= duration('1h')", message: too long}]}
          tags: {type: array, maxItems: 5, x-kubernetes-list-type: set, items: {type: string, maxLength: 5}, x-kubernetes-validations: [{rule: "self == ['a', 'b']", message: must be a and b}]}
          items:
            type: array
            maxItems: 5
            default: []
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [name]
            items:
              type: object
              required: [name]
              x-kubernetes-validations: [{rule: "self.value >= oldSelf.value", message: must not decrease}]
              properties: {name: {type: string, maxLength: 10}, value: {type: integer, default: 1}}
          x-dash: {type: integer, x-kubernetes-validations: [{rule: self > 1}]}

objects:
- {name: minimal, schema: widget, object: {spec: {size: 1}}}
- {name: missing spec, schema: widget, object: {}}
- {name: unknown fields, schema: widget, object: {other: 1, spec: {size: 1, x: 1, nested: {w: {z: 1}}}, status: {phase: a, b: 1}}}
- {name: wrong types, schema: widget, object: {spec: {size: "3", name: 1, flag: "yes", labels: [], hosts: {}, nested: 3, when: 5}}}
- {name: float as integer, schema: widget, object: {spec: {size: 1.5, level: 2.0}}}
- {name: number limits, schema: widget, object: {spec: {size: 11, ratio: 0.5, level: 3, not: 2}}}
- {name: number limits below, schema: widget, object: {spec: {size: 0, ratio: 0.6, level: 1, not: 4}}}
- {name: int32 overflow, schema: widget, object: {spec: {size: 3000000000}}}
- {name: string limits, schema: widget, object: {spec: {size: 1, name: a, color: blue}}}
- {name: string too long, schema: widget, object: {spec: {size: 1, name: abcdef, labels: {a: toolong, b: ok}}}}
- {name: string pattern, schema: widget, object: {spec: {size: 1, name: ABC}}}
- {name: formats, schema: widget, object: {spec: {size: 1, when: yesterday, address: 1.2.3, unknown: anything}}}
- {name: good formats, schema: widget, object: {spec: {size: 1, when: "2024-01-01T00:00:00Z", address: 1.2.3.4}}}
- {name: int or string, schema: widget, object: {spec: {size: 1, port: http}}}
- {name: int or string bool, schema: widget, object: {spec: {size: 1, port: true}}}
- {name: int or string float, schema: widget, object: {spec: {size: 1, port: 1.5}}}
- {name: nulls, schema: widget, object: {spec: {size: 1, maybe: null, never: null, filled: null, any: null, labels: {a: null}, hosts: [null]}}}
- {name: preserved fields, schema: widget, object: {spec: {size: 1, free: {x: {w: 1}, known: {a: b, c: d}}, any: {x: [1]}, bag: {x: {w: 1}, z: 3}, freeList: [{x: 1, known: {a: b, c: d}}]}}}
- {name: duplicates in a set, schema: widget, object: {spec: {size: 1, hosts: [a, b, a]}}}
- {name: too many items, schema: widget, object: {spec: {size: 1, hosts: [a, b, c, d]}}}
- {name: too few items, schema: widget, object: {spec: {size: 1, hosts: []}}}
- {name: duplicate keys, schema: widget, object: {spec: {size: 1, ports: [{port: 1}, {port: 1, protocol: UDP}, {port: 1, protocol: TCP}, {}]}}}
- {name: one of none, schema: widget, object: {spec: {size: 1, choice: {c: 1}}}}
- {name: one of both, schema: widget, object: {spec: {size: 1, choice: {a: x, b: x}}}}
- {name: any of, schema: widget, object: {spec: {size: 1, some: {a: w}}}}
- {name: all of, schema: widget, object: {spec: {size: 1, all: {a: 7}}}}
- {name: embedded, schema: widget, object: {spec: {size: 1, template: {apiVersion: v1, kind: Pod, metadata: {name: a, bad: 1, labels: {"a b": c}}, spec: {x: 1}}}}}
- {name: embedded incomplete, schema: widget, object: {spec: {size: 1, template: {kind: "a b"}}}}
- {name: embedded metadata of a wrong type, schema: widget, object: {spec: {size: 1, template: {apiVersion: v1, kind: Pod, metadata: {name: 1}}}}}
- {name: ratcheting, schema: widget, object: {spec: {size: 99, name: ABC, ports: [{port: x}]}}, old: {spec: {size: 99, name: ABD, ports: [{port: x}]}}}
- {name: ratcheting a map list, schema: widget, object: {spec: {size: 1, ports: [{port: 2, protocol: TCP, weight: x}, {port: 1, protocol: TCP, weight: x}]}}, old: {spec: {size: 1, ports: [{port: 1, protocol: TCP, weight: x}]}}}
- {name: ratcheting duplicates, schema: widget, object: {spec: {size: 1, hosts: [a, a, b]}}, old: {spec: {size: 1, hosts: [a, a]}}}
- {name: rules hold, schema: rules, object: {metadata: {name: ab}, spec: {mode: x, min: 1, max: 2, cpu: 200m, since: "2024-01-01T00:00:00Z", wait: 30m, tags: [b, a], x-dash: 2}}}
- {name: rules fail, schema: rules, object: {metadata: {name: b}, spec: {mode: x, min: 3, max: 2, cpu: 50m, since: "2010-01-01T00:00:00Z", wait: 2h, tags: [c], items: [{name: a, value: 0}], x-dash: 1}}}
- {name: transitions, schema: rules, object: {metadata: {name: a}, spec: {mode: w, items: [{name: b, value: 1}, {name: a, value: 2}]}}, old: {metadata: {name: a}, spec: {mode: x, items: [{name: a, value: 3}, {name: b, value: 1}]}}}
- {name: rules after errors, schema: rules, object: {metadata: {name: b}, spec: {min: x}}}
- {name: rules of unchanged values, schema: rules, object: {metadata: {name: a}, spec: {mode: x, x-dash: 0, cpu: 0, items: [{name: a, value: 0}]}}, old: {metadata: {name: a}, spec: {mode: x, x-dash: 0, cpu: 1, items: [{name: a, value: 0}]}}}
- {name: rule that fails to run, schema: rules, object: {metadata: {}, spec: {mode: w, max: 1}}}
- {name: new mode, schema: rules, object: {metadata: {name: a}, spec: {mode: w}}, old: {metadata: {name: a}}}
- {name: cpu as a number, schema: rules, object: {metadata: {name: a}, spec: {mode: w, cpu: 0}}}

definitions:
- {name: valid}
- {name: another name, change: {metadata: {name: x.example.com}}}
- {name: no group, change: {spec: {group: ""}}}
- {name: group without dot, change: {metadata: {name: crontabs.example}, spec: {group: example}}}
- {name: bad names, change: {spec: {names: {kind: "Cron Tab", shortNames: [CT, ct], categories: ["a b"], listKind: "Cron Tab"}}}}
- {name: bad scope, change: {spec: {scope: Global}}}
- {name: no schema, change: {spec: {versions: [{name: v1, served: true, storage: true}]}}}
- {name: no storage version, change: {spec: {versions: [{name: v1, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}]}}}
- name: two versions of one name
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}, {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}, {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object, description: x}}}]}}
- name: two storage versions
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}, {name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, description: x}}}]}}
- name: each version has its own
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {}}}}}, {name: V2, served: true, storage: false, deprecationWarning: x, schema: {openAPIV3Schema: {type: object, properties: {b: {type: array}}}}}]}}
- name: not structural
  change:
    spec:
      versions:
      - name: v1
        served: true
        storage: true
        schema:
          openAPIV3Schema:
            type: object
            additionalProperties: {type: string}
            anyOf: [{properties: {missing: {type: string, nullable: true}}}]
            properties:
              metadata: {type: object, properties: {name: {type: string}, labels: {type: object}}}
              a: {type: array, items: {}}
              b: {type: string, x-kubernetes-embedded-resource: true}
              c: {type: string, pattern: '(a'}
              d: {type: strange}
              e: {x-kubernetes-int-or-string: true, x-kubernetes-preserve-unknown-fields: true}
              f: {type: object, allOf: [{default: 1, description: x, title: w, properties: {metadata: {type: object}}}]}
              g: {x-kubernetes-int-or-string: true, allOf: [{anyOf: [{type: integer}, {type: string}]}, {pattern: a}]}
- name: extensions that do not fit
  change:
    spec:
      versions:
      - name: v1
        served: true
        storage: true
        schema:
          openAPIV3Schema:
            type: object
            properties:
              a: {type: string, x-kubernetes-list-type: set, x-kubernetes-map-type: atomic}
              b: {type: array, x-kubernetes-list-type: map, items: {type: object}}
              c: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [x, w, x], items: {type: object, nullable: true, properties: {x: {type: string, nullable: true}, w: {type: object, default: {}}}}}
              d: {type: array, x-kubernetes-list-map-keys: [x], items: {type: string}}
              e: {type: array, x-kubernetes-list-type: set, items: {type: object}}
              f: {type: array, x-kubernetes-list-type: bag, items: {type: string}}
              g: {type: object, x-kubernetes-preserve-unknown-fields: false}
              h: {type: object, uniqueItems: true, additionalProperties: {type: string}, properties: {a: {type: string}}}
              i: {type: object, x-kubernetes-map-type: big}
- name: defaults that do not fit
  change:
    spec:
      versions:
      - name: v1
        served: true
        storage: true
        schema:
          openAPIV3Schema:
            type: object
            properties:
              a: {type: string, default: 1}
              b: {type: object, default: {x: 1, w: 2}, properties: {x: {type: string}}}
              c: {type: integer, maximum: 3, default: 5}
              metadata: {type: object, default: {name: a}}
- name: rules that do not fit
  change:
    spec:
      versions:
      - name: v1
        served: true
        storage: true
        schema:
          openAPIV3Schema:
            type: object
            properties:
              a: {type: string, x-kubernetes-validations: [{rule: ""}, {rule: "true", message: " "}, {rule: "true", reason: Bad, fieldPath: .x}, {rule: "true\n", message: "a\nb"}]}
- name: rules that do not compile
  change:
    spec:
      versions:
      - name: v1
        served: true
        storage: true
        schema:
          openAPIV3Schema:
            type: object
            properties:
              a:
                type: object
                properties: {b: {type: string, maxLength: 10}, num: {type: integer}, d: {type: number}, free: {type: object, x-kubernetes-preserve-unknown-fields: true}}
                x-kubernetes-validations:
                - {rule: self.none == 1}
                - {rule: self.b == 1}
                - {rule: self.b}
                - {rule: "self.b =="}
                - {rule: other > 1}
                - {rule: self.b.startsWith(1)}
                - {rule: self.b.nothing()}
                - {rule: self.num > 1 && self.b}
                - {rule: self.num > 1, messageExpression: self.num}
                - {rule: self.num > 1, optionalOldSelf: true}
                - {rule: self.num + self.d > 1.0}
                - {rule: 'self.b.matches("(")'}
                - {rule: 'self.free.x == 1'}
- name: old values that do not correlate
  change:
    spec:
      versions:
      - name: v1
        served: true
        storage: true
        schema:
          openAPIV3Schema:
            type: object
            properties:
              a: {type: array, maxItems: 3, items: {type: string, maxLength: 3, x-kubernetes-validations: [{rule: self == oldSelf}]}}
              b: {type: array, maxItems: 3, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], items: {type: object, required: [k], properties: {k: {type: string, maxLength: 3}}, x-kubernetes-validations: [{rule: self == oldSelf}]}}
              c: {type: string, default: abc, maxLength: 3, x-kubernetes-validations: [{rule: self != 'abc', message: not abc}]}
- {name: subresources, change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}, subresources: {status: {}, scale: {specReplicasPath: .replicas, statusReplicasPath: "", labelSelectorPath: x}}}]}}}
- {name: root with status, change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, nullable: true}}, subresources: {status: {}}}]}}}
- {name: columns, change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}, additionalPrinterColumns: [{name: "", type: text, jsonPath: a}, {name: a, type: date, format: x, jsonPath: ""}]}]}}}
- {name: selectable fields, change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {metadata: {type: object}, spec: {type: object, properties: {a: {type: string}, b: {type: object}}}}}}, selectableFields: [{jsonPath: .spec.a}, {jsonPath: .spec.a}, {jsonPath: .spec.b}, {jsonPath: .spec.c}, {jsonPath: "spec.a"}, {jsonPath: ".spec['a']"}, {jsonPath: .metadata}]}]}}}
- {name: conversion without client, change: {spec: {conversion: {strategy: Webhook}}}}
- {name: conversion, change: {spec: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v2, v2], clientConfig: {url: "http://u@/x?y"}}}}}}
- {name: conversion service, change: {spec: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {name: a, namespace: b, path: "a//b"}}}}}}}
- {name: conversion none, change: {spec: {conversion: {strategy: None, webhook: {conversionReviewVersions: [v1]}}}}}
- {name: protected group, change: {metadata: {name: crontabs.x.k8s.io}, spec: {group: x.k8s.io}}}
- {name: protected group with bad approval, change: {metadata: {name: crontabs.x.k8s.io, annotations: {api-approved.kubernetes.io: maybe}}, spec: {group: x.k8s.io}}}
- {name: approved group, change: {metadata: {name: crontabs.x.k8s.io, annotations: {api-approved.kubernetes.io: "https://github.com/x"}}, spec: {group: x.k8s.io}}}
- {name: preserve unknown fields, change: {spec: {preserveUnknownFields: true}}}
- {name: immutable, change: {spec: {scope: Cluster, names: {kind: Other, plural: others}}}, old: {status: {conditions: [{type: Established, status: "True"}]}}}
- {name: lost stored version, change: {status: {storedVersions: [v0, v1]}}, old: {}}

- name: a rule on an unbounded list
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: array, items: {type: string}, x-kubernetes-validations: [{rule: "self.all(x, x.contains('a'))"}]}}}}}]}}
- name: the same rule with limits
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: array, maxItems: 25, items: {type: string, maxLength: 10}, x-kubernetes-validations: [{rule: "self.all(x, x.contains('a'))"}]}}}}}]}}
- name: a rule on the items of an unbounded list
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: array, items: {type: string, maxLength: 30, x-kubernetes-validations: [{rule: "self.contains('a')"}]}}}}}}]}}
- name: a rule on the values of nested maps
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: object, maxProperties: 1000, additionalProperties: {type: array, maxItems: 1000, items: {type: string, maxLength: 100, x-kubernetes-validations: [{rule: "self.contains('a')"}]}}}}}}}]}}
- name: an expensive message
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: integer, x-kubernetes-validations: [{rule: "self > 0", messageExpression: "'not ' + string(self)"}]}}}}}]}}
- name: many rules that are affordable one by one
  change: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: array, maxItems: 1000, items: {type: string, maxLength: 24000, x-kubernetes-validations: [{rule: "self.contains('a')"}, {rule: "self.contains('b') && self.size() > 0"}, {rule: "self.contains('c') && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('d') && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('e') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('f') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('g') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('h') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('i') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('j') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}, {rule: "self.contains('k') && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0 && self.size() > 0"}]}}}}}}]}}
costs:
- schema:
    type: object
    properties:
      "n": {type: integer}
      flag: {type: boolean}
      s: {type: string, maxLength: 63}
      x-y: {type: string, maxLength: 20}
      big: {type: string}
      choice: {type: string, enum: [a, a rather long choice of words]}
      data: {type: string, format: byte, maxLength: 100}
      at: {type: string, format: date-time}
      wait: {type: string, format: duration}
      port: {x-kubernetes-int-or-string: true, maxLength: 15}
      o: {type: object, properties: {s: {type: string}}}
      words: {type: array, maxItems: 10, items: {type: string, maxLength: 30}}
      numbers: {type: array, items: {type: integer}}
      items: {type: array, items: {type: object, required: [name, "on", mode], properties: {name: {type: string, maxLength: 8}, "on": {type: boolean}, mode: {type: string, default: a}}}}
      labels: {type: object, maxProperties: 7, additionalProperties: {type: string, maxLength: 50}}
      free: {type: object, additionalProperties: {type: string, format: date}}
      pod: {type: object, x-kubernetes-embedded-resource: true, properties: {metadata: {type: object, properties: {name: {type: string, maxLength: 40}}}}}
  rules:
  - "self.n > 1"
  - "self.n == 1"
  - "self.n + 1 == self.n"
  - "self.flag"
  - "!self.flag && self.flag || self.n < 2"
  - "has(self.s)"
  - "has(self.o.s)"
  - "self == oldSelf"
  - "self.s == 'abc'"
  - "self.s == self.big"
  - "self.s < self.big"
  - "self.big == oldSelf.big"
  - "self.choice == self.big"
  - "self.x__dash__y == self.big"
  - "self.s + self.s == self.big"
  - "size(self.s) > 0"
  - "self.big.startsWith(self.s)"
  - "self.s.endsWith('abc')"
  - "self.s.contains(self.s)"
  - "self.s.matches('^[a-z]+$')"
  - "matches(self.big, self.s)"
  - "self.s.find('a+') == self.big"
  - "self.s.findAll('a', 2).all(x, x == 'a')"
  - "self.s.lowerAscii() == self.big"
  - "self.s.trim().substring(1) == self.big"
  - "self.s.charAt(1) == self.big"
  - "self.s.indexOf('a') > 0"
  - "self.s.replace('ab', 'c') == self.big"
  - "self.s.replace('ab', 'cde') == self.big"
  - "self.s.replace('', 'cde') == self.big"
  - "self.s.replace(self.s, 'c') == self.big"
  - "self.s.split('/').all(x, x == self.big)"
  - "self.s.split('/', 2).exists(x, true)"
  - "self.s.split('/', -1).exists(x, true)"
  - "self.s.split('/')[0] == self.big"
  - "'%s of %d'.format([self.s, self.n]) == self.s"
  - "strings.quote(self.s) == self.big"
  - "string(self.n) == self.big"
  - "string(self.s) == self.big"
  - "string(self.data) == self.big"
  - "bytes(self.s) == self.data"
  - "int(self.s) > 0"
  - "dyn(self.s) == self.big"
  - "self.port == 80"
  - "self.port == self.big"
  - "self.port < self.port"
  - "self.port + self.port == self.big"
  - "type(self.port) == string ? self.port.matches('a') : self.port > 0"
  - "string(self.port) == self.big"
  - "self.at < self.at + duration('1h')"
  - "self.at == oldSelf.at"
  - "self.wait == duration(self.s)"
  - "self.at.getFullYear() > 0"
  - "(self.flag ? self.s : 'abc') == self.big"
  - "(self.flag ? ['a'] : ['bb', 'c'])[0] == self.big"
  - "self.s in self.words"
  - "self.s in self.labels"
  - "self.s in ['a', 'b']"
  - "1 in self.numbers"
  - "self.words[0] == self.big"
  - "self.labels['a'] == self.big"
  - "self.labels.a == self.big"
  - "self.words.all(x, x == self.big)"
  - "self.words.exists(x, x.contains('a'))"
  - "self.words.exists_one(x, x == 'a')"
  - "self.words.all(x, self.words.exists_one(y, x == y))"
  - "self.numbers.all(x, x > 0)"
  - "self.items.all(x, x.name == self.s)"
  - "self.labels.all(k, k.matches('a') && self.labels[k].matches('a'))"
  - "self.free.all(k, true)"
  - "self.words.all(i, x, i == 0 || x == self.big)"
  - "self.labels.exists(k, v, k == v)"
  - "self.labels.existsOne(k, v, v == self.big)"
  - "self.words.filter(x, x != 'a').size() > 0"
  - "self.words.filter(x, true).all(x, x == self.big)"
  - "self.words.filter(x, true)[0] == self.big"
  - "self.words.map(x, x + x)[0] == self.big"
  - "self.words.map(x, x != 'a', x).size() > 0"
  - "self.items.filter(x, true).all(x, x.name == self.big)"
  - "self.items.map(x, x.name).all(x, x in self.words)"
  - "self.words.transformList(i, x, x)[0] == self.big"
  - "self.labels.transformMap(k, v, v).size() > 0"
  - "self.labels.transformMap(k, v, k != 'a', v).size() > 0"
  - "self.labels.transformMapEntry(k, v, {v: k}).size() > 0"
  - "['a', 'bb'].all(x, x == self.big)"
  - "{'a': 'bbbbbbbbbbbb'}['a'] == self.big"
  - "(self.words + ['a']).all(x, true)"
  - "self.words == oldSelf.words"
  - "self.words.isSorted()"
  - "self.numbers.sum() > 0"
  - "self.words.max() == self.s"
  - "self.words.indexOf('a') > 0"
  - "self.words.includes('a')"
  - "self.s.includes('a')"
  - "['a'].isSorted()"
  - "self.words.join() == self.big"
  - "self.words.join(', ') == self.big"
  - "self.words.map(x, x).join() == self.s"
  - "sets.contains(self.words, ['a'])"
  - "sets.equivalent(self.words, self.words)"
  - "sets.intersects(self.words, self.words)"
  - "self.words.sort() == self.words"
  - "self.words.distinct().all(x, true)"
  - "self.words.reverse() == self.words"
  - "self.words.slice(1, 3).all(x, true)"
  - "self.words.slice(self.n, self.n).size() > 0"
  - "lists.range(5).all(x, true)"
  - "lists.range(self.n).size() > 0"
  - "[self.words].flatten().size() > 0"
  - "[[self.words]].flatten(2).size() > 0"
  - "self.words.sortBy(x, x.size()).all(x, true)"
  - "self.words.sortBy(x, x).size() > 0"
  - "self.?s.orValue('a') == self.big"
  - "self.?o.s.hasValue()"
  - "self.?n == optional.of(1)"
  - "self.labels[?'a'].orValue('') == self.s"
  - "self.?s.optMap(x, x.size()).orValue(0) > 0"
  - "self.?words.optFlatMap(x, x[?0]).hasValue()"
  - "self.words.first().hasValue()"
  - "isURL(self.s)"
  - "url(self.s).getHost() == self.s"
  - "url(self.s) == url(self.big)"
  - "isIP(self.s)"
  - "ip(self.s).family() == 4"
  - "ip(self.s) == ip(self.s)"
  - "ip.isCanonical(self.s)"
  - "cidr(self.s).ip().isLoopback()"
  - "cidr(self.s).containsIP(self.s)"
  - "cidr(self.s).containsIP(ip(self.s))"
  - "cidr(self.s).containsCIDR(self.s)"
  - "cidr(self.s).containsCIDR(cidr(self.s))"
  - "quantity(self.s).isLessThan(quantity('1'))"
  - "quantity(self.s) == quantity('1')"
  - "quantity(self.s) != quantity('1')"
  - "isSemver(self.s, true)"
  - "semver(self.s) == semver('1.0.0')"
  - "format.dns1123Label().validate(self.s).hasValue()"
  - "format.uri() == format.uri()"
  - "self.pod.metadata.name == self.big"
  - "self.pod.metadata.generateName == self.big"
  - "self.pod.kind == self.big"
- schema: {type: string, maxLength: 100}
  rules:
  - "self.split('.').all(x, x.matches('^[a-z]+$'))"
  - "self.split('.')[0] == oldSelf"
  - "['a'].exists(x, self == x)"
  - "type(self) == string"
- schema: {type: array, maxItems: 16, items: {type: object, properties: {name: {type: string, maxLength: 253}, port: {type: integer}}}}
  rules:
  - "self.all(a, self.exists_one(b, a.name == b.name && a.port == b.port))"
  - "self.filter(a, has(a.name)).all(a, a.name == 'abc')"
  - "self.filter(a, a.port > 0).size() <= 1"
  - "self[0].name.matches('a')"
expressions:
- "1 + 1"
- "7 / 2"
- "-7 / 2"
- "-7 % 3"
- "7.0 / 2.0"
- "1 / 0"
- "9223372036854775807 + 1"
- "1u + 2u"
- "1u - 2u"
- "1 + 1.0"
- "1 < 1.5"
- "1 == 1.0"
- "1u == 1"
- "1 in [1.0]"
- "'a' + 'b'"
- "'a' < 'b'"
- "b'ab' + b'c'"
- "[1, 2] + [3]"
- "[1, 2][1]"
- "[1, 2][5]"
- "{'a': 1}['a']"
- "{'a': 1}.a"
- "{'a': 1}.b"
- "'a' in {'a': 1}"
- "true && false || true"
- "false && (1 / 0 == 1)"
- "(1 / 0 == 1) && false"
- "true || (1 / 0 == 1)"
- "true ? 1 : 2"
- "!true"
- "foo"
- "1 + 'a'"
- "'a' && true"
- "foo.bar"
- "has({'a': 1}.a)"
- "has({'a': 1}.b)"
- "[1, 2, 3].all(x, x > 0)"
- "[1, 2, 3].exists(x, x > 2)"
- "[1, 2, 3].exists_one(x, x > 1)"
- "[1, 2, 3].map(x, x * 2)"
- "[1, 2, 3].map(x, x > 1, x * 2)"
- "[1, 2, 3].filter(x, x > 1)"
- "{'a': 1, 'b': 2}.all(k, k != 'c')"
- "[1, 2].all(i, v, i < v)"
- "{'a': 1}.exists(k, v, k == 'a' && v == 1)"
- "[3, 4].transformList(i, v, i + v)"
- "{'a': 1}.transformMap(k, v, v + 1)"
- "size('abc')"
- "'äöü'.size()"
- "size([1, 2])"
- "size({'a': 1})"
- "'abc'.contains('b')"
- "'abc'.startsWith('ab')"
- "'abc'.endsWith('bc')"
- "'abc'.matches('^a.c$')"
- "matches('abc', 'b')"
- "'abc'.matches('(')"
- "'abc'.charAt(1)"
- "'abcb'.indexOf('b')"
- "'abcb'.indexOf('b', 2)"
- "'abcb'.lastIndexOf('b')"
- "'ABC'.lowerAscii()"
- "'abc'.upperAscii()"
- "'abcb'.replace('b', 'x')"
- "'abcb'.replace('b', 'x', 1)"
- "'a,b,c'.split(',')"
- "'a,b,c'.split(',', 2)"
- "'abc'.substring(1)"
- "'abc'.substring(1, 2)"
- "'abc'.substring(5)"
- "' a '.trim()"
- "['a', 'b'].join('-')"
- "['a', 'b'].join()"
- "'%s is %d'.format(['a', 1])"
- "'%.2f %x %o %b %e'.format([1.234, 255, 8, 5, 1000.0])"
- "'%s'.format([[1, 'a', {'b': true}]])"
- "'%d'.format([dyn('a')])"
- "strings.quote('a\"b')"
- "'abc'.find('b')"
- "'a1b22'.findAll('[0-9]+')"
- "'a1b22'.findAll('[0-9]+', 1)"
- "[1, 2, 3].isSorted()"
- "[3, 1].isSorted()"
- "[1, 2, 3].sum()"
- "[1.5, 2.5].sum()"
- "[1, 3, 2].max()"
- "[1, 3, 2].min()"
- "[].max()"
- "[1, 2, 1].indexOf(1)"
- "[1, 2, 1].lastIndexOf(1)"
- "[3, 1, 2].sort()"
- "[1, 2, 1].distinct()"
- "[[1], [2, 3]].flatten()"
- "[1, 2, 3].reverse()"
- "[1, 2, 3].slice(1, 2)"
- "lists.range(3)"
- "[{'a': 2}, {'a': 1}].sortBy(e, e.a)"
- "sets.contains([1, 2], [1])"
- "sets.equivalent([1, 2], [2, 1, 1])"
- "sets.intersects([1], [2])"
- "int('12')"
- "int(3.9)"
- "int('x')"
- "uint(3)"
- "double('1.5')"
- "string(1)"
- "string(1.5)"
- "string(true)"
- "string(b'abc')"
- "string(duration('90s'))"
- "string(timestamp('2024-01-01T00:00:00Z'))"
- "bool('true')"
- "bytes('abc')"
- "dyn(1) == 1"
- "type(1) == int"
- "type('a') == string"
- "type([]) == list"
- "type(null) == null_type"
- "duration('1h30m').getMinutes()"
- "duration('1h') + duration('30m') == duration('90m')"
- "duration('x')"
- "timestamp('2024-02-03T04:05:06Z').getFullYear()"
- "timestamp('2024-02-03T04:05:06Z').getMonth()"
- "timestamp('2024-02-03T04:05:06Z').getDate()"
- "timestamp('2024-02-03T04:05:06Z').getDayOfMonth()"
- "timestamp('2024-02-03T04:05:06Z').getDayOfWeek()"
- "timestamp('2024-02-03T04:05:06Z').getDayOfYear()"
- "timestamp('2024-02-03T04:05:06Z').getHours()"
- "timestamp('2024-02-03T04:05:06Z').getHours('+02:00')"
- "timestamp('2024-02-03T04:05:06Z') - timestamp('2024-02-03T03:05:06Z') == duration('1h')"
- "timestamp('2024-02-03T04:05:06Z') + duration('1h') > timestamp('2024-02-03T04:05:06Z')"
- "int(timestamp('2024-01-01T00:00:00Z'))"
- "quantity('100m').isLessThan(quantity('1'))"
- "quantity('1Gi').compareTo(quantity('1024Mi'))"
- "quantity('1').add(quantity('500m')).asApproximateFloat()"
- "quantity('2k').asInteger()"
- "sign(quantity('1').sub(1))"
- "quantity('x')"
- "isQuantity('1Gi')"
- "isQuantity('1GB')"
- "quantity('1500m').isInteger()"
- "ip('10.0.0.1').family()"
- "ip('::1').isLoopback()"
- "isIP('1.2.3')"
- "ip('1.2.3')"
- "ip.isCanonical('127.0.0.1')"
- "cidr('10.0.0.0/8').containsIP('10.1.2.3')"
- "cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16')"
- "cidr('10.1.2.3/8').masked() == cidr('10.0.0.0/8')"
- "cidr('10.0.0.0/8').prefixLength()"
- "string(cidr('10.0.0.0/8').ip())"
- "isCIDR('10.0.0.0/99')"
- "url('https://example.com:80/a%20b?x=1&x=2').getHost()"
- "url('https://example.com:80/a').getHostname()"
- "url('https://example.com:80/a').getPort()"
- "url('https://example.com/a%20b').getEscapedPath()"
- "url('https://example.com/?x=1&x=2&y=').getQuery()"
- "url('https://example.com').getScheme()"
- "isURL('example.com')"
- "url('example.com')"
- "format.dns1123Label().validate('a')"
- "format.dns1123Label().validate('A').hasValue()"
- "format.dns1123Label().validate('A').value()"
- "format.named('dns1123Label').value().validate('a').hasValue()"
- "semver('1.2.3').isLessThan(semver('1.10.0'))"
- "semver('1.2.3-alpha').compareTo(semver('1.2.3'))"
- "semver('v1.2', true).minor()"
- "isSemver('1.2')"
- "semver('1.2')"
- "optional.of(1).value()"
- "optional.none().hasValue()"
- "optional.none().orValue(3)"
- "optional.of(1).or(optional.of(2)).value()"
- "{'a': 1}.?b.orValue(5)"
- "{'a': {'b': 1}}.?a.b.orValue(5)"
- "{'a': 1}[?'a'].value()"
- "[1, 2][?5].hasValue()"
- "optional.ofNonZeroValue(0).hasValue()"
- "optional.of(2).optMap(x, x * 2).value()"
- "[1, ?optional.none()]"
- "{?'a': optional.of(1)}"
- "optional.none().value()"
- "0x10"
- "1e3"
- ".5"
- "r'a\\n'"
- "'a\\n\\x41\\u00e9'"
- "\"\"\"a\"b\"\"\""
- "1 +"
- "(1"
- "[1, 2"
- "'abc"
- "a b"
- "1 # 2"
- "self.all(x)"
- "{'a': 1, 'a': 2}"
- "[1, 'a']"
- "\"a\" in [\"a\"]"
- "null == null"
- "1 != 2 // comment"
- "'a'.unknown()"
- "nofunc(1)"
- "[1, 2].all(x, x)"
- "'a'.size() > 'b'"
- "int('1') + double('1')"
- "{1: 'a'}[1]"
- "{'x': 1}.exists(x, x == 'x')"
- "[1,2,3].exists(x, x / 0 == 1 || x == 3)"
- "!1"
- "-'a'"
- "- 5"
- "--5"
- "'a' == 1"
- "dyn('a') == 1"
- "dyn('a') < 1"
- "'abc'.split('')"
- "'a-b'.replace('-', '')"
- "'x'.matches('x') ? 'yes' : 'no'"
- "[1, 2, 3].sum() == 6 && size('ab') == 2"
- "'ab'.reverse()"
- "cel.bind(x, 1, x + 1)"
- "math.greatest(1, 2)"
- "'aGk='.size() == 4 && true"
- "base64.decode('aGk=')"
- "'%s'.format([timestamp('2024-01-01T00:00:00Z')])"
- "'%s'.format([duration('90s')])"
- "'%s %s %s'.format([null, 1.0, b'x'])"
- "duration('1h30m')"
- "timestamp('2024-01-01T00:00:00.5Z')"
- "'a' * 3"
- "[[1, 2], [3]].map(l, l.size())"
- "'\\\\d'.matches('\\\\\\\\d')"
- "[1,2,3][1.0]"
- "[1,2] == [1.0, 2.0]"
- "{'a': 1} == {'a': 1.0}"
- "'a'.startsWith('a') == true"
- "'\\u00df'.upperAscii()"
- "'hello'.substring(-1)"
- "'abc'.charAt(3)"
- "'abc'.charAt(4)"
- "'abc'.lastIndexOf('')"
- "[].sum()"
- "'a'.includes('a')"
- "[1, 2].includes(2)"
- "[1, 2].first().value()"
- "[1, 2].last().value()"
- "[].first().hasValue()"
- "[optional.of(1), optional.none()].unwrapOpt()"
- "optional.unwrap([optional.none(), optional.of('a')])"
