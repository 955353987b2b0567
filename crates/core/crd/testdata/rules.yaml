# CEL rules. See src/tests/recorded.rs.

- name: messages, reasons and paths of rules
  spec:
    type: object
    properties:
      v: {type: integer}
      text: {type: string, maxLength: 20}
      inner: {type: object, properties: {a.b: {type: string}}}
      map: {type: object, additionalProperties: {type: string}}
    x-kubernetes-validations:
      - {rule: " self.v != 1 "}
      - {rule: self.v != 2, message: " not two "}
      - {rule: self.v != 3, message: unused, messageExpression: "'it is ' + self.text"}
      - {rule: self.v != 4, messageExpression: self.text}
      - {rule: self.v != 5, reason: FieldValueForbidden, fieldPath: .text}
      - {rule: self.v != 5, reason: FieldValueRequired, fieldPath: ".inner['a.b']", message: needed}
      - {rule: self.v != 5, reason: FieldValueDuplicate, fieldPath: .map.key}
      - {rule: self.v != 6 || self.text == 'a', message: needs a text}
      - {rule: 10 / (self.v - 7) != 99}
  steps:
    - create: {spec: {v: 0}}
    - create: {spec: {v: 1}}
    - create: {spec: {v: 2}}
    - create: {spec: {v: 3, text: three}}
    - create: {spec: {v: 3}}
    - create: {spec: {v: 4, text: " "}}
    - create: {spec: {v: 4, text: "a\nb"}}
    - create: {spec: {v: 5}}
    - create: {spec: {v: 6}}
    - create: {spec: {v: 7}}
    - create: {spec: {v: one}}
    - create: {}

- name: rules at every level
  schema:
    type: object
    x-kubernetes-validations:
      - {rule: "self.kind == 'Widget' && self.metadata.name.startsWith('w') && !has(self.never)"}
    properties:
      never: {type: boolean}
      list:
        type: array
        maxItems: 9
        items: {type: integer, minimum: -5, nullable: true, x-kubernetes-validations: [{rule: self > 0}]}
      map:
        type: object
        maxProperties: 9
        additionalProperties: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: size(self) < 2}]}
      either: {x-kubernetes-int-or-string: true, x-kubernetes-validations: [{rule: self == 1 || self == 'one'}, {rule: self > 0}]}
      inner:
        type: object
        x-kubernetes-embedded-resource: true
        x-kubernetes-preserve-unknown-fields: true
        x-kubernetes-validations: [{rule: "self.kind == 'Pod' && self.metadata.name == 'a'"}]
  steps:
    - create: {list: [1, null], map: {a: b}, either: 1, inner: {apiVersion: v1, kind: Pod, metadata: {name: a}}}
    - create: {never: true, list: [1, -9], map: {a.b: cd}, either: 2, inner: {apiVersion: v1, kind: Job}}
    - create: {either: one}

- name: the schema gives rules their types
  spec:
    type: object
    properties:
      ratio: {type: number}
      time: {type: string, format: date-time}
      day: {type: string, format: date}
      wait: {type: string, format: duration}
      data: {type: string, format: byte, maxLength: 20}
      x-y: {type: integer}
      namespace: {type: integer}
      sets: {type: array, maxItems: 2, items: {type: array, maxItems: 9, x-kubernetes-list-type: set, items: {type: integer}}}
    x-kubernetes-validations:
      - {rule: self.ratio / 2.0 == 0.5}
      - {rule: self.day + self.wait == self.time}
      - {rule: self.data == b'a'}
      - {rule: self.x__dash__y == self.__namespace__}
      - {rule: "self.sets[0] == self.sets[1]"}
  steps:
    - create: {spec: {ratio: 1, time: "2024-01-01T01:00:00Z", day: "2024-01-01", wait: 1h, data: YQ==, x-y: 1, namespace: 1, sets: [[1, 2], [2, 1]]}}
    - create: {spec: {ratio: 2, time: "2024-01-01T01:00:00Z", day: "2024-01-01", wait: 2h, data: Yg==, x-y: 1, namespace: 2, sets: [[1, 2], [2, 3]]}}

- name: rules about changes
  schema:
    type: object
    properties:
      spec:
        type: object
        properties:
          fixed: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: self == oldSelf, message: is immutable}]}
          rising:
            type: integer
            x-kubernetes-validations: [{rule: "oldSelf.hasValue() ? self > oldSelf.value() : self == 0", optionalOldSelf: true}]
          keyed:
            type: array
            maxItems: 9
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [id]
            items:
              type: object
              required: [id]
              properties: {id: {type: integer}, v: {type: integer}}
              x-kubernetes-validations: [{rule: self.v >= oldSelf.v}]
      status: {type: object, properties: {done: {type: boolean, x-kubernetes-validations: [{rule: self || !oldSelf}]}}}
  versions:
    - subresources: {status: {}}
  steps:
    - create: {spec: {rising: 1}}
    - create: {spec: {fixed: a, rising: 0, keyed: [{id: 1, v: 5}, {id: 2, v: 1}]}}
    - update: {spec: {fixed: b, rising: 0, keyed: [{id: 2, v: 2}, {id: 1, v: 4}, {id: 3, v: 0}]}}
    - update: {spec: {keyed: [{id: 2, v: 2}]}}
    - update: {spec: {fixed: b}}
    - {update: {status: {done: true}}, status: true}
    - {update: {status: {done: false}}, status: true}

- name: a new rule only warns of unchanged values
  spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
  steps:
    - create: {spec: {v: 9, other: 1, list: [9, 1]}}
    - define:
        spec:
          type: object
          properties:
            v: &small {type: integer, x-kubernetes-validations: [{rule: self < 5}]}
            other: {type: integer}
            list: {type: array, maxItems: 9, items: *small}
    - update: {spec: {v: 9, other: 2, list: [9, 1]}}
    - update: {spec: {v: 9, list: [9, 2]}}
    - update: {spec: {v: 8}}

- name: rules that do not compile
  spec:
    type: object
    properties:
      v: {type: integer}
      list: {type: array, maxItems: 9, items: {type: integer, x-kubernetes-validations: [{rule: self == oldSelf}]}}
    x-kubernetes-validations:
      - {rule: self.w == 1}
      - {rule: self.v}
      - {rule: "true", messageExpression: self.v}
      - {rule: "true", messageExpression: self.w}
      - {rule: "true", optionalOldSelf: false}
      - {rule: unknown(self.v)}

- name: malformed rules
  spec:
    type: object
    properties: {v: {type: integer}}
    x-kubernetes-validations:
      - {rule: " "}
      - {rule: "true", message: " "}
      - {rule: "true", message: "a\nb"}
      - {rule: "true &&\ntrue"}
      - {rule: "true", messageExpression: " "}
      - {rule: "true", reason: Other}
      - {rule: "true", fieldPath: .w}
      - {rule: "true", fieldPath: v}
      - {rule: "true", fieldPath: "[0]"}
      - {rule: "true", fieldPath: " "}

- name: a default must pass the rules
  spec: {type: integer, default: 9, x-kubernetes-validations: [{rule: self < 5}]}
