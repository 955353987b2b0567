# Custom objects through all verbs. src/tests/reference/scenario.rs has the format.
- name: verbs
  schema:
    type: object
    properties:
      size: {type: string, default: small}
      count: {type: integer}
      ratio: {type: number}
      note: {type: string, nullable: true}
      tags: {type: array, items: {type: string}}
      free: {type: object, x-kubernetes-preserve-unknown-fields: true}
  spec: {names: {listKind: Drawer, shortNames: [wd], categories: [things]}}
  steps:
  - {do: get definition, at: /status/acceptedNames}
  - {do: get /apis/GROUP}
  - {do: get /apis/GROUP/v1}
  - {do: get v1, at: /items}
  - {do: get v1/a}
  - {do: "create v1?dryRun=All", with: {spec: {}}, at: /spec}
  - do: create v1
    with: {spec: {count: 9007199254740993, ratio: 0.1, note: null, size: null, tags: [], free: {a: null, b: [null, {}]}}}
  - {do: create v1}
  - {do: create v1, with: {metadata: {name: b, labels: {l: x}, finalizers: [example.com/keep]}}}
  - {do: create v1, with: {metadata: {name: Not_a_name}}}
  - {do: create v1, with: {metadata: {name: c}, kind: Gadget}}
  - {do: create v1, with: {metadata: {name: c}, apiVersion: GROUP/v2}}
  - {do: create v1, with: {metadata: {name: c, labels: {a: 1}}}, at: /reason}
  - {do: protobuf v1, text: k8s}
  - {do: get v1/a}
  - {do: metadata v1/a}
  - {do: get v1, at: /kind}
  - {do: "get v1?labelSelector=l", at: /items}
  - {do: "get /apis/GROUP/v1/widgets?limit=1", at: /items}
  - {do: update v1/a}
  - {do: update v1/a, with: {metadata: {labels: {m: z}}}}
  - {do: update v1/a, with: {spec: {count: 2}}}
  - {do: put v1/a, with: {spec: {}}}
  - {do: put v1/a, with: {metadata: {resourceVersion: "1"}}}
  - {do: put v1/c, with: {metadata: {name: c, resourceVersion: "1"}}}
  - {do: merge v1/a, with: {spec: {size: null, note: null, free: {b: null}, tags: [x]}}}
  - {do: json v1/a, with: [{op: add, path: /spec/tags/-, value: z}, {op: add, path: /spec/note, value: null}]}
  - {do: strategic v1/a, with: {spec: {size: large}}, at: /reason}
  - {do: get v1/a/status, at: /reason}
  - {do: get v1/a/scale, at: /reason}
  - {do: delete v1/b}
  - {do: merge v1/b, with: {metadata: {finalizers: [example.com/keep, example.com/more]}}, at: /reason}
  - {do: merge v1/b, with: {metadata: {finalizers: null}}, at: /kind}
  - {do: get v1/b}
  - {do: delete v1/a, at: /details}
  - {do: create v1}
  - {do: delete v1, at: /items}
  - {do: get v1, at: /items}

- name: fields
  schema:
    type: object
    properties:
      known: {type: string}
      list: {type: array, items: {type: object, properties: {a: {type: string}}}}
      inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  steps:
  - do: "create v1?dryRun=All"
    with: &unknown
      extra: 1
      metadata: {typo: 1}
      spec: {list: [{a: a, b: b}], other: {deep: 1}, inner: {apiVersion: v1, kind: Pod, metadata: {name: p, typo: 1}, any: 1}}
  - {do: "create v1?fieldValidation=Strict", with: *unknown}
  - {do: "create v1?fieldValidation=Ignore", with: *unknown}
  - {do: "create v1?dryRun=All", with: {metadata: {name: b}, spec: {inner: {metadata: {name: p}}}}}
  - do: "create v1?fieldValidation=Strict"
    text: &twice '{"apiVersion": "GROUP/v1", "kind": "Widget", "metadata": {"name": "b"}, "spec": {"known": "a", "known": "b", "x": 1}}'
  - {do: create v1, text: *twice}
  - {do: update v1/a, with: {spec: {typo: 1}}}
  - {do: merge v1/a, with: {spec: {typo: 1, gone: null}}}
  - {do: "merge v1/a?fieldValidation=Strict", with: {spec: {gone: null}}}
  - {do: "merge v1/a?fieldValidation=Strict", with: {spec: {typo: 1}}, at: /reason}
  - {do: json v1/a, with: [{op: add, path: /spec/typo, value: 1}]}
  - {do: apply v1/a, with: {spec: {typo: 1}}}
  - {do: apply v1/a, with: {metadata: {typo: 1}}}
  - do: "apply v1/c?fieldValidation=Strict"
    text: "\napiVersion: GROUP/v1\nkind: Widget\nmetadata:\n  name: c\nspec:\n  known: a\n  known: b\n"

- name: values
  schema:
    type: object
    required: [name]
    properties:
      name: {type: string, minLength: 2, maxLength: 3, pattern: '^\w+$'}
      mood: {type: string, enum: [good, bad]}
      count: {type: integer, format: int32, minimum: 1, maximum: 10, exclusiveMaximum: true}
      step: {type: number, multipleOf: 0.5}
      port: {x-kubernetes-int-or-string: true}
      when: {type: string, format: date-time}
      set: {type: array, maxItems: 2, x-kubernetes-list-type: set, items: {type: string}}
      map: {type: object, maxProperties: 1, additionalProperties: {type: boolean}}
      bars: {type: array, items: {type: object, required: [name], properties: {name: {type: string}}}}
  steps:
  - {do: create v1, with: {spec: {}}}
  - {do: create v1, with: {spec: {name: a, mood: odd, count: 10}}}
  - {do: create v1, with: {spec: {name: long, count: 0, step: 0.7}}}
  - {do: create v1, with: {spec: {name: a-b, port: true, when: today}}}
  - {do: create v1, with: {spec: {name: 1, count: 1.5, map: {a: 1, b: true}}}}
  - {do: create v1, with: {spec: {name: ab, set: [a, a, b], bars: [{}, null]}}}
  - {do: create v1, with: {spec: text}}
  - {do: create v1, with: {spec: {name: ab, count: 9, step: 2.5, port: http, when: "2026-01-02T03:04:05Z", mood: bad}}}
  - {do: merge v1/a, with: {spec: {name: null}}}
  # A stricter schema and a new default meet the stored object.
  - do: json definition
    with:
    - {op: replace, path: /spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/mood/enum, value: [good]}
    - {op: add, path: /spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/added, value: {type: string, default: new}}
    - {op: remove, path: /spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/port}
    at: /spec
  - {do: get v1/a, eventually: true}
  - {do: get v1, at: /items}
  - {do: merge v1/a, with: {spec: {count: 2}}}
  - {do: merge v1/a, with: {spec: {mood: odd}}}

- name: rules
  schema:
    type: object
    x-kubernetes-validations:
    - {rule: self.min <= self.max}
    - {rule: self.max < 100, messageExpression: "self.min > 0 ? 'far too many' : 'too many'", reason: FieldValueForbidden, fieldPath: .max}
    properties:
      min: {type: integer, default: 0}
      max: {type: integer, default: 1}
      fixed: {type: string, x-kubernetes-validations: [{rule: self == oldSelf, message: is immutable}]}
      wait: {type: string, format: duration, x-kubernetes-validations: [{rule: "self < duration('1h')"}]}
      hosts:
        type: array
        maxItems: 8
        items: {type: string, maxLength: 20}
        x-kubernetes-validations: [{rule: "self.all(a, self.exists_one(b, a == b))", message: must differ}]
  steps:
  - {do: create v1, with: {spec: {min: 2}}}
  - {do: create v1, with: {spec: {max: 100, wait: 2h, hosts: [a, a]}}}
  - {do: create v1, with: {spec: {min: a}}}
  - {do: create v1, with: {spec: {fixed: a, wait: 5m, hosts: [a, b]}}}
  - {do: merge v1/a, with: {spec: {fixed: b}}}
  - {do: "apply v1/a?force=true", with: {spec: {fixed: b}}}
  - {do: merge v1/a, with: {spec: {fixed: null}}}

- name: parts
  schema: {type: object, properties: {replicas: {type: integer}, color: {type: string}, big: {type: boolean}}}
  version:
    schema:
      openAPIV3Schema:
        properties:
          status: {type: object, properties: {replicas: {type: integer, maximum: 9}, selector: {type: string}}}
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}
    selectableFields: [{jsonPath: .spec.color}, {jsonPath: .spec.big}]
    additionalPrinterColumns:
    - {name: Color, type: string, jsonPath: .spec.color}
    - {name: Ready, type: integer, jsonPath: .status.replicas, priority: 1}
    - {name: Big, type: boolean, jsonPath: .spec.big}
  spec: {scope: Cluster}
  steps:
  - {do: get /apis/GROUP/v1}
  - {do: create v1, with: {metadata: {namespace: ignored}, spec: {replicas: 1, color: red}, status: {replicas: 1}}}
  - {do: create v1, with: {metadata: {name: b}, spec: {big: true}}}
  - {do: create v1, with: {metadata: {name: c}, spec: {replicas: -1}}}
  - {do: merge v1/a, with: {status: {replicas: 2}}}
  - {do: "merge v1/a/status?dryRun=All", with: {metadata: {labels: {a: b}}}, at: /metadata/labels}
  - {do: merge v1/a/status, with: {spec: {color: blue}, status: {replicas: 3, selector: a=b}}}
  - {do: update v1/a/status, with: {status: {replicas: 10}}}
  - {do: "apply v1/a/status?fieldManager=other&force=true", with: {spec: {color: blue}, status: {replicas: 4}}}
  - {do: get v1/a/status}
  - {do: get v1/a/scale}
  - {do: update v1/a/scale, with: {spec: {replicas: 5}}}
  - {do: merge v1/a/scale, with: {spec: {replicas: 6}}}
  - {do: merge v1/a/scale, with: {spec: {replicas: -1}}}
  - {do: get v1/a}
  - {do: get v1/b/scale, at: /reason}
  - {do: "merge v1/b/scale?dryRun=All", with: {spec: {replicas: 2}}}
  - {do: "table v1?includeObject=None", at: /rows}
  - {do: table v1/a, at: /columnDefinitions}
  - {do: "get v1?fieldSelector=spec.color%3Dred", at: /items}
  - {do: "get v1?fieldSelector=spec.color%3D,spec.big%3Dtrue", at: /items}
  - {do: "get v1?fieldSelector=spec.replicas%3D1", at: /reason}
  - do: "get v1?watch=1&timeoutSeconds=1&fieldSelector=spec.color%3Dred"
  - {do: "delete v1?fieldSelector=spec.big%3Dtrue", at: /items}

- name: apply
  schema:
    type: object
    properties:
      atomic: {type: array, items: {type: string}}
      set: {type: array, x-kubernetes-list-type: set, items: {type: string}}
      whole: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}}
      free: {type: object, x-kubernetes-preserve-unknown-fields: true}
      ports:
        type: array
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [port, protocol]
        items:
          type: object
          required: [port]
          properties: {port: {type: integer}, protocol: {type: string, default: TCP}, name: {type: string}}
  steps:
  - do: "apply v1/a?fieldManager=one"
    with: &first {spec: {atomic: [a], set: [a], whole: {a: a}, free: {a: {b: 1}, l: [1]}, ports: [{port: 80, name: a}]}}
  - {do: "apply v1/a?fieldManager=one", with: *first}
  - {do: "apply v1/a?fieldManager=two", with: {spec: {set: [b], free: {a: {c: 1}}, ports: [{port: 80, protocol: UDP}]}}}
  - {do: "apply v1/a?fieldManager=three", with: {spec: {atomic: [b]}}}
  - {do: "apply v1/a?fieldManager=three", with: {spec: {whole: {b: b}, ports: [{port: 80, name: b}]}}}
  - {do: "apply v1/a?fieldManager=three&force=true&dryRun=All", with: {spec: {whole: {b: b}}}}
  - {do: "apply v1/a?fieldManager=three", with: {spec: {ports: [{port: 1}, {port: 1}]}}, at: /status}
  - {do: merge v1/a, with: {spec: {atomic: [c]}}}
  - {do: "apply v1/a?fieldManager=one", with: {spec: {}}}

- name: versions
  spec:
    versions:
    - name: v1beta1
      served: true
      storage: true
      deprecated: true
      schema: {openAPIV3Schema: {type: object, properties: {both: {type: string}, old: {type: string, default: o}}}}
    - name: v1
      served: true
      storage: false
      schema: &newer {openAPIV3Schema: {type: object, properties: {both: {type: string}, new: {type: string, default: w}}}}
    - {name: v2, served: false, storage: false, schema: *newer}
    - {name: v10alpha1, served: true, storage: false, deprecated: true, deprecationWarning: Use another., schema: *newer}
    - {name: odd, served: true, storage: false, schema: *newer}
    - {name: v2beta3, served: true, storage: false, schema: *newer}
  steps:
  - {do: get /apis/GROUP}
  - {do: create v1, with: {both: b, new: lost}}
  - {do: get v1beta1/a}
  - {do: get v10alpha1/a}
  - {do: get v10alpha1/missing}
  - {do: get v2/a, at: /none}
  - {do: get v1, at: /items}
  - {do: "apply v1beta1/a?fieldManager=old", with: {both: c}}
  - {do: merge odd/a, with: {both: d}}
  - do: json definition
    with: [{op: replace, path: /spec/versions/0/storage, value: false}, {op: replace, path: /spec/versions/1/storage, value: true}]
    at: /status/storedVersions
  - {do: json definition, with: [{op: remove, path: /spec/versions/0}]}
  - {do: merge definition, with: {spec: {scope: Cluster}}}
  - {do: merge definition/status, with: {status: {storedVersions: [v1]}}, at: /status/storedVersions}

- name: published
  schema:
    type: object
    required: [empty, size]
    properties:
      size: {type: integer, format: int32, default: 1, minimum: 0}
      empty: {type: object, nullable: true, properties: {a: {type: string}}}
      port: {x-kubernetes-int-or-string: true}
      open: {type: object, x-kubernetes-preserve-unknown-fields: true, properties: {a: {type: string}}}
      inner: {type: object, x-kubernetes-embedded-resource: true, properties: {spec: {type: object}}}
      either: {type: string, anyOf: [{pattern: a}, {pattern: b}], x-kubernetes-validations: [{rule: "self != ''"}]}
      set: {type: array, x-kubernetes-list-type: set, items: {type: string, enum: [a, b]}}
  steps:
  - {do: get /openapi/v2, at: /definitions/com.example.published.v1.Widget, eventually: true}
  - {do: get /openapi/v3/apis/GROUP/v1, at: /components/schemas/com.example.published.v1.Widget, eventually: true}
  - {do: get /openapi/v3/apis/GROUP/v1, at: /components/schemas/com.example.published.v1.WidgetList}
  - {do: create v1}
  - {do: delete definition, at: /metadata/finalizers}

- name: policy
  schema: {type: object, properties: {count: {type: integer, default: 7}}}
  steps:
  - do: create /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    with:
      apiVersion: admissionregistration.k8s.io/v1
      kind: ValidatingAdmissionPolicy
      spec:
        matchConstraints: {resourceRules: [{operations: ["*"], apiGroups: [GROUP], apiVersions: [v1], resources: [widgets]}]}
        validations:
        - {expression: "object == null || object.spec.count < 5"}
        - {expression: "object != null || oldObject.spec.count == 0", message: is not empty, reason: Forbidden}
    at: /spec
  - do: create /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings
    with:
      apiVersion: admissionregistration.k8s.io/v1
      kind: ValidatingAdmissionPolicyBinding
      spec: {policyName: a, validationActions: [Deny]}
    at: /spec
  - {do: "create v1?dryRun=All", with: {spec: {}}, eventually: true}
  - {do: create v1}
  - {do: create v1, with: {spec: {count: 1}}}
  - {do: apply v1/a, with: {spec: {count: 1}}}
  - {do: merge v1/a, with: {spec: {count: 5}}}
  - {do: delete v1/a}
- name: notations
  schema:
    type: object
    x-kubernetes-preserve-unknown-fields: true
    properties:
      set: {type: array, x-kubernetes-list-type: set, items: {type: number}}
  steps:
  - {do: apply v1/a, text: '{"apiVersion": "GROUP/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"n": 1.0, "set": [2.0]}}'}
  - {do: "apply v1/a?fieldManager=other", text: '{"apiVersion": "GROUP/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"n": 1e0, "set": [2.0, 3]}}'}
  - {do: merge v1/a, with: {spec: {list: [null, {a: null, b: [{c: null}]}]}}}
  - {do: merge v1/a, with: {metadata: {managedFields: []}}}
  - {do: update v1/a, with: {metadata: {managedFields: []}}}
  - {do: update v1/a, with: {metadata: {managedFields: [{}]}}}
- name: times
  schema: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  steps:
  - {do: create v1, with: {spec: {apiVersion: v1, kind: A, metadata: {creationTimestamp: "2024-12-31T23:59:60Z"}}}, at: /reason}
  - {do: create v1, with: {spec: {apiVersion: v1, kind: A, metadata: {creationTimestamp: "2024-12-31 23:59:59Z"}}}, at: /reason}
  - {do: create v1, with: {spec: {apiVersion: v1, kind: A, metadata: {creationTimestamp: "2024-12-31t23:59:59z"}}}, at: /reason}
  - {do: create v1, with: {spec: {apiVersion: v1, kind: A, metadata: {managedFields: [{time: a}]}}}, at: /reason}
  - {do: create v1, with: {spec: {apiVersion: v1, kind: A, metadata: {managedFields: [1]}}}, at: /reason}
  - {do: create v1, with: {spec: {apiVersion: v1, kind: A, metadata: {creationTimestamp: "2024-12-31T23:59:59Z"}}}}
