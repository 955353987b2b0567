# Pruning, defaults and the validation of custom resources. See src/tests/recorded.rs.

- name: unknown fields are pruned
  spec:
    type: object
    properties:
      size: {type: integer}
      parts: {type: array, items: {type: object, properties: {id: {type: string}}}}
      byName: {type: object, additionalProperties: {type: object, properties: {id: {type: string}}}}
      bare: {type: object}
      any: {type: object, additionalProperties: true}
      none: {type: object, additionalProperties: false}
  steps:
    - create: {spec: {size: 1, colour: red, gone: null}, status: {a: 1}, extra: 1}
    - create: {spec: {parts: [{id: a}, {id: b, idd: c}], byName: {a.b: {id: a, x: 1}}, bare: {a: 1}}}
    - create: {spec: {any: {a: 1, b: {c: 1}, d: [{e: 1}], f: null}, none: {}}}
    - create: {spec: {none: {a: 1}}}
    - create: {spec: {size: 2.0, parts: [], byName: {}}}

- name: pruning resumes below preserved fields
  spec:
    type: object
    x-kubernetes-preserve-unknown-fields: true
    properties:
      known: {type: object, properties: {a: {type: string}}}
      json: {x-kubernetes-preserve-unknown-fields: true}
      list:
        type: array
        x-kubernetes-preserve-unknown-fields: true
        items: {type: object, properties: {inner: {type: object}}}
  steps:
    - create: {spec: {free: {a: [1, {b: null}], c: 3.0}, nothing: null, known: {a: x, b: z}}}
    - create: {spec: {json: [1, a, {b: 2.5}], list: [{kept: 1, inner: {lost: 1}}]}}
    - create: {spec: {json: null, big: 9223372036854775807, small: -9007199254740993}}

- name: metadata is cut to its type
  schema:
    type: object
    x-kubernetes-preserve-unknown-fields: true
    properties:
      template: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
      typed:
        type: array
        items: {type: object, x-kubernetes-embedded-resource: true, properties: {data: {type: string}}}
  steps:
    - create: {metadata: {colour: red, labels: {a: null}, annotations: {}, finalizers: []}, free: 1}
    - create:
        template:
          apiVersion: v1
          kind: Pod
          metadata:
            name: ""
            creationTimestamp: null
            other: 1
            labels: {a: b}
            ownerReferences: [{apiVersion: v1, kind: A, name: a, uid: "1", more: 1}]
          spec: {a: 1}
    - create: {typed: [{apiVersion: a/v1, kind: A, metadata: {generateName: a-}, data: d, more: 1}]}
    - create: {template: {spec: {}}}
    - create: {template: {apiVersion: "", kind: ""}}
    - create: {template: {apiVersion: a/b/c, kind: "A b"}}
    - create: {template: {apiVersion: 1, kind: A}}
    - create: {template: {apiVersion: v1, kind: A, metadata: {labels: [a]}}}
    - create: {template: {apiVersion: v1, kind: A, metadata: text}}
    - create: {metadata: {labels: {a: 1}}}
    - create:
        typed:
          - {apiVersion: v1, kind: A, metadata: {name: a/b, namespace: A, generation: -1}}
          - {apiVersion: v1, kind: A, metadata: {labels: {"a b": "c d"}, annotations: {"/a": b}, finalizers: ["a b"]}}
          - {apiVersion: v1, kind: A, metadata: {ownerReferences: [{apiVersion: v1, kind: A}, {name: a, uid: "1"}]}}
    - create: {metadata: {finalizers: [plain, example.org, example.org/good, orphan]}}
    - update: {metadata: {finalizers: [plain, second]}}

- name: defaults go from the top down, and replace nulls
  spec:
    type: object
    default: {}
    properties:
      size: {type: integer, default: 3}
      mode: {type: string, nullable: true, default: fast}
      note: {type: string}
      maybe: {type: string, nullable: true}
      inner: {type: object, properties: {a: {type: string, default: x}}}
      list: {type: array, items: {type: object, default: {}, properties: {b: {type: boolean, default: false}}}}
      plain: {type: array, items: {type: string}}
      map: {type: object, additionalProperties: {type: integer, default: 7}}
      words: {type: object, additionalProperties: {type: string}}
      template:
        type: object
        x-kubernetes-embedded-resource: true
        properties:
          kind: {type: string, default: Pod}
          metadata: {type: object, default: {labels: {a: b}, unknown: 1}}
  steps:
    - create: {}
    - create: {spec: null}
    - create: {spec: {size: null, mode: null, note: null, maybe: null}}
    - create: {spec: {size: 0, mode: "", inner: {}, list: [{}, null, {b: true}]}}
    - create: {spec: {map: {a: null, b: 1}, words: {a: null, b: c}}}
    - create: {spec: {plain: [a, null]}}
    - create: {spec: {template: {apiVersion: v1}}}

- name: a new schema applies to what is read
  spec: {type: object, properties: {old: {type: string}}}
  steps:
    - create: {spec: {old: a}}
    - define: {spec: {type: object, properties: {new: {type: string, default: b}}}}
    - get: object

- name: types
  spec:
    type: object
    properties:
      s: {type: string}
      i: {type: integer, format: int64}
      f: {type: number}
      b: {type: boolean}
      a: {type: array, items: {type: integer}}
      o: {type: object}
      either: {x-kubernetes-int-or-string: true}
      spelled: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}], pattern: "^[0-9]+m$"}
      time: {type: string, format: date-time}
  steps:
    - create: {spec: {s: a, i: 5000000000, f: 1, b: true, a: [1], o: {}, either: 1, spelled: 5m}}
    - create: {spec: {s: 1, i: a, f: b, b: 0, a: {}, o: [], either: true, time: 1}}
    - create: {spec: {s: [], i: 1.5, f: true, b: "true", a: [a, 1.5, null], o: a, either: 1.5, time: true}}
    - create: {spec: {spelled: 1.5, time: 1.5}}
    - create: {spec: {spelled: 5k, i: 9223372036854775808}}
    - create: {spec: text}

- name: constraints
  spec:
    type: object
    required: [needed]
    properties:
      needed: {type: string}
      short: {type: string, minLength: 2, maxLength: 3, pattern: "^[a-zé]+$"}
      one: {type: string, maxLength: 1}
      digits: {type: string, pattern: '\d\s\w'}
      range: {type: integer, minimum: 1, maximum: 10, multipleOf: 2}
      open: {type: number, minimum: 0, exclusiveMinimum: true, maximum: 1.5, exclusiveMaximum: true}
      large: {type: number, maximum: 1000000.5, minimum: 0.00001}
      tenth: {type: number, multipleOf: 0.1}
      colour: {type: string, enum: [red, "a\"b"]}
      level: {type: integer, enum: [1, 2]}
      maybe: {type: string, nullable: true, enum: [a]}
      few: {type: array, minItems: 1, maxItems: 2, items: {type: object, required: [id], properties: {id: {type: string}}}}
      map: {type: object, minProperties: 1, maxProperties: 1, additionalProperties: {type: string, minLength: 1}}
  steps:
    - create: {spec: {needed: "", short: ééé, digits: "x1 ax", range: 10, open: 0.5, tenth: 0.3, colour: red, level: 2}}
    - create: {spec: {short: a, range: -1, open: 0, few: [], map: {}, colour: blue, level: 3, maybe: null}}
    - create: {spec: {needed: a, short: ABCD, one: ab, range: 12, open: 1.5, few: [{}, {id: a}, {}], map: {a.b: "", c: d}}}
    - create: {spec: {needed: a, short: "A<\n", digits: "٣ é", tenth: 0.35, large: 20000000.5}}
    - create: {spec: {needed: a, large: 0.000001, open: 1}}

- name: the name can be constrained
  schema: {type: object, properties: {metadata: {type: object, properties: {name: {type: string, pattern: "^x"}}}}}
  steps:
    - create: {}

- name: junctors
  spec:
    type: object
    properties:
      any: {type: string, anyOf: [{maxLength: 1}, {pattern: "^a"}]}
      all: {type: integer, allOf: [{minimum: 5}, {multipleOf: 2}]}
      never: {type: string, not: {enum: [root]}}
      one:
        type: object
        properties: {a: {type: string}, b: {type: string}}
        oneOf: [{required: [a]}, {required: [b]}]
      closest:
        type: object
        properties: {a: {type: string}, b: {type: string}}
        anyOf: [{required: [a]}, {properties: {b: {minLength: 3}}}]
      address: {type: string, anyOf: [{format: ipv4}, {format: ipv6}]}
  steps:
    - create: {spec: {any: abc, all: 6, never: me, one: {a: x}, closest: {}, address: "::1"}}
    - create: {spec: {any: bc, all: 3, never: root, one: {}}}
    - create: {spec: {all: 7, one: {a: x, b: z}, closest: {b: x}, address: host}}

- name: formats of addresses
  spec:
    type: object
    properties:
      hostname: {type: array, items: {type: string, format: hostname}}
      ipv4: {type: array, items: {type: string, format: ipv4}}
      ipv6: {type: array, items: {type: string, format: ipv6}}
      cidr: {type: array, items: {type: string, format: cidr}}
      mac: {type: array, items: {type: string, format: mac}}
      email: {type: array, items: {type: string, format: email}}
      uri: {type: array, items: {type: string, format: uri}}
  steps:
    - create:
        spec:
          hostname: [a, a-b, my-host, a.example.org, a-.org, a.b, a.b1, a..org, a.org., "", bücher.de, a_b.org, "1.2.3.4"]
          ipv4: ["1.2.3.4", "01.2.3.004", "1.2.3", "256.1.1.1", "::1", "::ffff:1.2.3.4", "+1.2.3.4"]
          ipv6: ["::1", "2001:db8::", "1.2.3.4", "::ffff:1.2.3.4", "fe80::1%eth0", "1::2::3"]
          cidr: [10.0.0.0/8, 10.0.0.1/32, 10.0.0.0/33, "::/128", "::/129", 10.0.0.0, 010.0.0.0/08]
          mac: ["aa:bb:cc:dd:ee:ff", AA-BB-CC-DD-EE-FF, aabb.ccdd.eeff, "aa:bb:cc:dd:ee", "aa:bb-cc:dd:ee:ff", "aa:bb:cc:dd:ee:ff:00:11"]
    - create:
        spec:
          email: [a@b, a.b+c@example.org, "Ann <a@b.org>", a, "@b", a@, a b@c, a..b@c, '"a b"@c', a@b@c, a@b (Ann)]
          uri: ["https://a/b?c", /path, "a:b", relative, "", "http://a b/"]

- name: formats of times and codes
  spec:
    type: object
    properties:
      date: {type: array, items: {type: string, format: date}}
      time: {type: array, items: {type: string, format: date-time}}
      duration: {type: array, items: {type: string, format: duration}}
      byte: {type: array, items: {type: string, format: byte}}
      uuid: {type: array, items: {type: string, format: uuid}}
      uuid3: {type: array, items: {type: string, format: uuid3}}
      uuid4: {type: array, items: {type: string, format: uuid4}}
      uuid5: {type: array, items: {type: string, format: uuid5}}
      bson: {type: array, items: {type: string, format: bsonobjectid}}
      isbn: {type: array, items: {type: string, format: isbn}}
      isbn10: {type: array, items: {type: string, format: isbn10}}
      isbn13: {type: array, items: {type: string, format: isbn13}}
      card: {type: array, items: {type: string, format: creditcard}}
      ssn: {type: array, items: {type: string, format: ssn}}
      hex: {type: array, items: {type: string, format: hexcolor}}
      rgb: {type: array, items: {type: string, format: rgbcolor}}
      password: {type: string, format: password}
      unknown: {type: string, format: postcode}
  steps:
    - create:
        spec:
          date: ["2024-02-29", "2023-02-29", "2024-1-01"]
          time: ["2024-01-01T10:00:00Z", "2024-01-01t10:00:00.5+01:00", "2024-01-01T24:00:00Z", "2024-01-01T10:00:00", "2024-01-01"]
          duration: [1h30m, 2 days, "0", "5", soon, 1w]
          byte: [YQ==, YQ, "", "a b="]
          password: ""
          unknown: anything
    - create:
        spec:
          uuid: &ids [0A1B2C3D-0000-3000-0000-00000000000f, 0a1b2c3d00004000A00000000000000f, 0a1b2c3d-0000-5000-9000-00000000000f, 0a1b2c3d-0000-4000-c000-00000000000f, 0a1b]
          uuid3: *ids
          uuid4: *ids
          uuid5: *ids
          bson: [0123456789abcdef01234567, 0123456789abcdef0123456g, abc]
          isbn: &books [0-306-40615-2, 080442957X, 0-306-40615-3, 978-0-306-40615-7, 978-0-306-40615-8]
          isbn10: *books
          isbn13: *books
          card: [4111 1111 1111 1111, 4111 1111 1111 1112, 3782-822463-10005, 0000 0000 0000 0000]
          ssn: [123-45-6789, 123 45 6789, "123456789"]
          hex: ["#fff", A0b1C2, "#ffff", "#ggg"]
          rgb: ["rgb(0, 10,255)", "rgb(256,0,0)", "rgb(01,0,0)", "rgb(1,2)"]

- name: lists with keys
  spec:
    type: object
    properties:
      set: {type: array, x-kubernetes-list-type: set, items: {type: string}}
      pairs:
        type: array
        x-kubernetes-list-type: set
        items: {type: object, x-kubernetes-map-type: atomic, properties: {a: {type: integer}}}
      ports:
        type: array
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [port, protocol]
        items:
          type: object
          required: [port]
          properties: {port: {type: integer}, protocol: {type: string, default: TCP}, name: {type: string}}
  steps:
    - create: {spec: {set: [a, b], pairs: [{a: 1}, {a: 2}], ports: [{port: 1}, {port: 1, protocol: UDP}]}}
    - create: {spec: {set: [a, b, a, a, b], pairs: [{a: 1}, {a: 1}], ports: [{port: 1}, {port: 1, protocol: TCP, name: x}]}}
    - create: {spec: {ports: [{}, {}]}}
    - create: {spec: {ports: [1]}}

- name: an update is not blamed for what it leaves alone
  spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
  steps:
    - create:
        spec: {word: long, other: a, keyed: [{id: a, v: 9}, {id: b, v: 1}], plain: [9, 1], set: [a, a], pick: {a: long, b: x}}
    - define:
        spec:
          type: object
          properties:
            word: {type: string, maxLength: 2}
            other: {type: string}
            keyed:
              type: array
              maxItems: 1
              x-kubernetes-list-type: map
              x-kubernetes-list-map-keys: [id]
              items: {type: object, required: [id], properties: {id: {type: string}, v: {type: integer, maximum: 5}}}
            plain: {type: array, items: {type: integer, maximum: 5}}
            set: {type: array, x-kubernetes-list-type: set, items: {type: string}}
            pick:
              type: object
              properties: {a: {type: string}, b: {type: string}}
              allOf: [{properties: {a: {maxLength: 2}}}]
    - update: {metadata: {labels: {a: b}}}
    - update: {spec: {word: long, other: b, keyed: [{id: b, v: 1}, {id: a, v: 9}], plain: [9, 1], set: [b, b], pick: {a: long, b: x}}}
    - update: {spec: {word: longer, keyed: [{id: b, v: 6}, {id: a, v: 9}], plain: [9, 2], pick: {a: long, b: z}}}
    - update: {spec: {keyed: [{id: a, v: 9}]}}
    - update: {spec: {set: [c, c]}}

- name: status and scale
  schema:
    type: object
    properties:
      spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
      status:
        type: object
        x-kubernetes-preserve-unknown-fields: true
        required: [phase]
        properties: {phase: {type: string, minLength: 2}}
        not: {required: [never]}
  versions:
    - subresources:
        status: {}
        scale: {specReplicasPath: .spec.pool.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}
  steps:
    - create: {spec: {pool: {size: -1}}}
    - create: {spec: {pool: {size: 3000000000}}}
    - create: {spec: {pool: {size: two}}}
    - create: {spec: {pool: 1}}
    - create: {spec: {pool: {size: 2}}, status: {phase: a}}
    - {update: {status: {phase: a, size: 1.5, selector: 1, never: 1}}, status: true}
    - {update: {status: {}}, status: true}
    - {update: {spec: {pool: {size: -1}}, status: {phase: up, size: 2, selector: a=b}}, status: true}
    - update: {spec: {}, status: {phase: a}}

- name: columns
  schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
  versions:
    - additionalPrinterColumns:
        - {name: Text, type: string, jsonPath: .spec.text, description: A text., priority: 1}
        - {name: Missing, type: string, jsonPath: .spec.missing.deeper}
        - {name: Nothing, type: string, jsonPath: .spec.nothing}
        - {name: Object, type: string, jsonPath: .spec.map}
        - {name: List, type: string, jsonPath: .spec.list}
        - {name: Float, type: string, jsonPath: .spec.float}
        - {name: Flag, type: string, jsonPath: .spec.flag}
        - {name: Whole, type: integer, format: int32, jsonPath: .spec.float}
        - {name: Number, type: number, jsonPath: .spec.float}
        - {name: Boolean, type: boolean, jsonPath: .spec.flag}
        - {name: Mismatch, type: integer, jsonPath: .spec.text}
        - {name: Date, type: date, jsonPath: .spec.text}
        - {name: Future, type: date, jsonPath: .spec.future}
        - {name: Blank, type: date, jsonPath: .spec.blank}
        - {name: Index, type: string, jsonPath: ".spec.list[1]"}
        - {name: Last, type: string, jsonPath: ".spec.list[-1]"}
        - {name: Slice, type: string, jsonPath: ".spec.list[-2:]"}
        - {name: Beyond, type: string, jsonPath: ".spec.list[7]"}
        - {name: All, type: string, jsonPath: ".status.conditions[*].reason"}
        - {name: Star, type: string, jsonPath: ".spec.map.*"}
        - {name: Union, type: string, jsonPath: ".spec['absent','text']"}
        - {name: Escaped, type: string, jsonPath: '.spec.map.a\.b/c'}
        - {name: Quoted, type: string, jsonPath: ".spec.map['a\\.b/c']"}
        - {name: Deep, type: string, jsonPath: ".status..reason"}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Spaced, type: string, jsonPath: ".status.conditions[?(@.type == 'Ready')].reason"}
        - {name: Other, type: string, jsonPath: '.status.conditions[?(@.type!="Synced")].type'}
        - {name: Larger, type: string, jsonPath: ".status.conditions[?(@.count>1)].type"}
        - {name: Exists, type: string, jsonPath: ".status.conditions[?(@.reason)].type"}
        - {name: Truth, type: string, jsonPath: ".status.conditions[?(@.flag==true)].type"}
  steps:
    - create:
        spec: {text: t, nothing: null, map: {a.b/c: "<d>"}, list: [a, b, c], float: 2.5, flag: true, future: "2999-01-01T00:00:00Z", blank: ""}
        status:
          conditions:
            - {type: Synced, status: "False", count: 1, flag: false}
            - {type: Ready, status: "True", reason: Fine, count: 2, flag: true}
    - get: table

- name: deprecated versions warn
  versions:
    - {}
    - {name: v1beta1, storage: false, deprecated: true}
    - {name: v2beta1, storage: false}
    - {name: v2, storage: false, deprecated: true}
    - {name: v1alpha1, storage: false, deprecated: true, deprecationWarning: Use something else.}
  steps:
    - create: {}
    - {get: object, version: v1beta1}
    - {get: object, version: v2}
    - {get: object, version: v1alpha1}

- name: published schemas
  schema:
    type: object
    description: A widget.
    properties:
      metadata: {type: object, properties: {name: {type: string, maxLength: 9}}}
      spec:
        type: object
        title: Spec
        required: [maybe, size]
        oneOf: [{required: [size]}]
        x-kubernetes-validations: [{rule: self.size > 0, message: too small}]
        properties:
          size: {type: integer, format: int32, default: 1, minimum: 0.5, example: 2, externalDocs: {url: "https://example.org"}}
          maybe: {type: object, nullable: true, properties: {a: {type: string}}}
          either: {x-kubernetes-int-or-string: true}
          bounded: {x-kubernetes-int-or-string: true, anyOf: [{minimum: 1}, {minLength: 1}]}
          free: {type: object, x-kubernetes-preserve-unknown-fields: true, properties: {a: {type: string}}}
          list: {type: array, x-kubernetes-list-type: set, items: {type: string, enum: [a]}}
          freeList: {type: array, x-kubernetes-preserve-unknown-fields: true, items: {type: string}}
          map: {type: object, required: [a], additionalProperties: {type: string, nullable: true}}
          inner: {type: object, x-kubernetes-embedded-resource: true, properties: {data: {type: string}}}
          anyKind: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  versions:
    - selectableFields: [{jsonPath: .spec.size}]
  steps:
    - get: openapi

- name: a published schema that preserves everything
  schema: {type: object, description: Anything., x-kubernetes-preserve-unknown-fields: true}
  steps:
    - get: openapi
