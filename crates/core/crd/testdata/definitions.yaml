# The defaults, validation and status of CRDs. See src/tests/recorded.rs.

- name: a definition gets defaults, and loses empty values
  shows: definition
  spec: {type: object, description: "", nullable: false, required: [], properties: {a: {type: integer, minimum: 0, default: 0}}}
  versions:
    - {deprecated: false, additionalPrinterColumns: [{name: A, type: integer, jsonPath: .spec.a, priority: 0}]}
  crd:
    spec:
      preserveUnknownFields: false
      names: {shortNames: [], categories: [all]}
      conversion:
        strategy: Webhook
        webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: a, name: b}}}

- name: names that are taken are not accepted
  shows: definition
  crd: {spec: {names: {shortNames: [w, wi]}}}
  steps:
    - another: {crd: {spec: {names: {plural: widget, singular: one, kind: One}}}}
    - another: {crd: {spec: {names: {plural: twos, singular: wi, kind: Two}}}}
    - another: {crd: {spec: {names: {plural: threes, kind: Three, shortNames: [w, t, widgets]}}}}
    - another: {crd: {spec: {names: {plural: fours, singular: four, kind: WidgetList}}}}
    - another: {crd: {spec: {names: {plural: fives, kind: Five, listKind: Widget}}}}
    - define: {crd: {spec: {names: {shortNames: [twos]}}}}

- name: stored versions only grow
  shows: definition
  steps:
    - define: {versions: [{storage: false}, {name: v2}]}
    - define: {versions: [{name: v2}]}
    - define: {versions: [{storage: false}, {name: v2}], crd: {spec: {scope: Namespaced, names: {kind: Gadget}}}}

- name: an approved group
  shows: definition
  crd: {metadata: {annotations: {api-approved.kubernetes.io: "https://example.org/1"}}, spec: {group: approved.k8s.io}}
  steps:
    - define: {crd: {spec: {group: approved.k8s.io}}}

- name: a group that is not approved
  shows: definition
  crd: {metadata: {annotations: {api-approved.kubernetes.io: "unapproved, a test"}}, spec: {group: new.kubernetes.io}}

- name: a group without approval
  crd: {spec: {group: k8s.io}}

- name: an approval that is no URL
  crd: {metadata: {annotations: {api-approved.kubernetes.io: /path}}, spec: {group: other.k8s.io}}

- name: a group that only looks protected
  crd: {spec: {group: x-k8s.io}}

- name: bad names
  crd:
    metadata: {name: other.example.org}
    spec:
      group: nodot
      scope: Everywhere
      names: {plural: Widgets, singular: a.b, kind: 1A, listKind: 1A, shortNames: [ok, "No"], categories: [""]}

- name: missing names
  crd: {metadata: {name: a.example.org}, spec: {group: "", scope: "", names: {plural: "", kind: ""}}}

- name: no versions
  versions: []

- name: bad versions
  versions:
    - {name: V1, deprecationWarning: text}
    - {name: v2, deprecated: true, deprecationWarning: ""}
    - {name: v2, storage: false, deprecated: true, deprecationWarning: "a\tb", schema: null}

- name: no storage version
  versions: [{storage: false}]

- name: all fields cannot be preserved by the old switch
  crd: {spec: {preserveUnknownFields: true}}

- name: bad subresources and columns
  versions:
    - subresources: {scale: {specReplicasPath: spec.a, statusReplicasPath: .spec.b, labelSelectorPath: .metadata.c}}
      additionalPrinterColumns:
        - {name: "", type: "", jsonPath: ""}
        - {name: A, type: text, format: long, jsonPath: spec}

- name: errors of versions that differ
  versions:
    - subresources: {scale: {specReplicasPath: "", statusReplicasPath: ""}}
      additionalPrinterColumns: [{name: A, type: string, jsonPath: a}]
    - {name: v2, storage: false, schema: {openAPIV3Schema: {type: string}}}

- name: bad selectable fields
  schema:
    type: object
    properties:
      metadata: {type: object, properties: {name: {type: string}}}
      spec: {type: object, properties: {a: {type: string}, b: {type: number}}}
      map: {type: object, additionalProperties: {type: boolean}}
  versions:
    - selectableFields:
        [{jsonPath: .spec.a}, {jsonPath: .spec.a}, {jsonPath: .spec.b}, {jsonPath: .spec.c}, {jsonPath: ""}, {jsonPath: spec.a},
         {jsonPath: ".spec['a']"}, {jsonPath: .metadata.name}, {jsonPath: .spec.}, {jsonPath: .map.a}, {jsonPath: .map.b},
         {jsonPath: .map.c}, {jsonPath: .map.d}, {jsonPath: .map.e}, {jsonPath: .map.f}]

- name: an unknown strategy of conversion
  crd: {spec: {conversion: {strategy: Magic, webhook: {conversionReviewVersions: [v1], clientConfig: {url: "https://a"}}}}}

- name: a conversion without a webhook
  crd: {spec: {conversion: {strategy: Webhook}}}

- name: a bad URL of a webhook
  crd: {spec: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v9, v9, V], clientConfig: {url: "http://me@a/b?c#d"}}}}}

- name: a bad Service of a webhook
  crd:
    spec:
      conversion:
        strategy: Webhook
        webhook: {conversionReviewVersions: [v1beta1], clientConfig: {service: {name: "", namespace: "", port: 0, path: /a//B/}}}

- name: a webhook with two addresses
  crd:
    spec:
      conversion:
        strategy: Webhook
        webhook: {conversionReviewVersions: [v1], clientConfig: {url: "https://a", service: {name: a, namespace: b}}}

- name: an established definition cannot get a bad bundle
  steps:
    - define:
        crd:
          spec:
            conversion:
              strategy: Webhook
              webhook: {conversionReviewVersions: [v1], clientConfig: {caBundle: Cg==, service: {name: a, namespace: b}}}

- name: schemas without types
  schema:
    properties:
      a: {}
      b: {type: array}
      c: {type: array, items: {}}
      d: {type: object, additionalProperties: {}}
      e: {x-kubernetes-embedded-resource: true, x-kubernetes-int-or-string: true, x-kubernetes-preserve-unknown-fields: true}
      f: {type: text}
      g: {type: "null"}

- name: a bad root
  schema:
    type: object
    nullable: true
    additionalProperties: {type: string}
    properties:
      apiVersion: {type: integer}
      kind: {type: string, default: Widget}
      metadata: {type: object, properties: {labels: {type: object}}}

- name: metadata cannot be described
  schema: {type: object, properties: {metadata: {type: string, description: A text.}}}

- name: a root with a status has few keywords
  schema: {type: object, minProperties: 1}
  versions: [{subresources: {status: {}}}]

- name: a root with a status is an object
  schema: {type: string}
  versions: [{subresources: {status: {}}}]

- name: bad embedded resources
  spec:
    type: object
    properties:
      a: {type: string, x-kubernetes-embedded-resource: true}
      b: {type: object, x-kubernetes-embedded-resource: true, additionalProperties: {type: string}}
      c:
        type: object
        x-kubernetes-embedded-resource: true
        properties:
          metadata:
            type: object
            x-kubernetes-embedded-resource: true
            properties: {labels: {type: object, additionalProperties: {type: string, default: a}}}

- name: junctors only constrain
  schema:
    type: object
    properties:
      a: {type: string, pattern: "(a"}
      list: {type: string}
    anyOf:
      - {type: object, description: d, title: t, default: {}, nullable: true, additionalProperties: true}
      - {properties: {b: {minLength: 1}, list: {items: {minLength: 1}}, metadata: {}}}
    allOf:
      - {x-kubernetes-preserve-unknown-fields: true, x-kubernetes-int-or-string: true, x-kubernetes-validations: [{rule: "true"}]}
    not: {oneOf: [{properties: {a: {type: string}}}]}

- name: the spellings of an integer or string
  spec:
    type: object
    properties:
      a: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
      b: {x-kubernetes-int-or-string: true, allOf: [{anyOf: [{type: integer}, {type: string}]}, {pattern: a}]}
      c: {x-kubernetes-int-or-string: true, anyOf: [{type: string}, {type: integer}]}

- name: unsupported keywords
  spec:
    type: object
    id: a
    $ref: "#/a"
    definitions: {a: {type: string}}
    patternProperties: {a: {type: string}}
    dependencies: {a: [b]}
    x-kubernetes-preserve-unknown-fields: false
    properties:
      a: {type: array, items: [{type: string}], additionalItems: true, uniqueItems: true}
      b: {type: object, properties: {a: {type: string}}, additionalProperties: false}

- name: a schema cannot name its own schema
  schema: {type: object, $schema: "https://example.org/schema"}

- name: bad types of lists and maps
  spec:
    type: object
    properties:
      a: {type: string, x-kubernetes-map-type: some, x-kubernetes-list-type: bag}
      b: {type: array, items: {type: string}, x-kubernetes-list-map-keys: [id]}
      c: {type: array, items: {type: object, nullable: true}, x-kubernetes-list-type: set}
      d: {type: array, items: {type: array, items: {type: string}, x-kubernetes-list-type: set}, x-kubernetes-list-type: set}
      e: {type: array, items: {type: string}, x-kubernetes-list-type: map}
      f:
        type: array
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [id, id, absent, deep, maybe]
        items:
          type: object
          required: [id, deep]
          properties: {id: {type: string}, deep: {type: object}, maybe: {type: string, nullable: true}}

- name: bad defaults
  spec:
    type: object
    properties:
      a: {type: string, default: 1}
      b: {type: integer, maximum: 1, default: 2}
      c: {type: object, required: [d], properties: {d: {type: string}, e: {type: string, enum: [x]}}, default: {e: z, f: 1}}
      g: {type: array, items: {type: string, minLength: 2, default: a}, default: [b]}
      h: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true, default: {kind: A}}
      i:
        type: object
        x-kubernetes-embedded-resource: true
        properties:
          kind: {type: string, default: "a b"}
          metadata: {type: object, properties: {name: {type: string, default: a/b}, namespace: {type: string, default: fine}}}
