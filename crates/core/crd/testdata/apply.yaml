# Server-side apply and managedFields. See src/tests/recorded.rs.

- name: the schema says how values are merged
  shows: owners
  spec: &merged
    type: object
    properties:
      size: {type: integer, default: 1}
      maybe: {type: string, nullable: true}
      plain: {type: array, items: {type: string}}
      set: {type: array, x-kubernetes-list-type: set, items: {type: string}}
      whole: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}}
      byName:
        type: object
        additionalProperties:
          type: object
          properties: {a: {type: string}, tags: {type: array, x-kubernetes-list-type: set, items: {type: string}}}
      ports:
        type: array
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [protocol, port]
        items:
          type: object
          required: [port]
          properties: {port: {type: integer}, protocol: {type: string, default: UDP}, name: {type: string}}
      free: {type: object, x-kubernetes-preserve-unknown-fields: true}
      inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  steps:
    - manager: a
      apply:
        metadata: {labels: {a: b}, finalizers: [example.org/a]}
        spec: {plain: [a], set: [a], whole: {a: b}, byName: {one: {tags: [a]}}, ports: [{port: 53}], free: {map: {a: 1}, list: [1]}}
    - manager: b
      apply:
        metadata: {finalizers: [example.org/b]}
        spec: {set: [b], byName: {one: {tags: [b]}, two: {}}, ports: [{port: 53, protocol: UDP, name: dns}], free: {map: {b: 2}}}
    - {manager: c, apply: {spec: {plain: [c]}}}
    - {manager: c, apply: {spec: {whole: {c: d}}}}
    - {manager: c, apply: {spec: {free: {list: [2]}}}}
    - {manager: c, apply: {spec: {ports: [{port: 53, name: other}]}}}
    - {manager: c, apply: {spec: {plain: [c], size: 2}}, force: true}
    - {manager: a, apply: {}}
    - {manager: c, apply: {spec: {maybe: null}}}
    - {manager: c, apply: {spec: {unknown: 1}}}
    - {manager: c, apply: {spec: {set: [x, x]}}}

- name: empty lists and embedded resources are applied
  shows: owners
  spec: *merged
  steps:
    - {manager: a, apply: {spec: {set: [], ports: [], plain: [], byName: {}, maybe: null}}}
    - {manager: b, apply: {spec: {inner: {apiVersion: v1, kind: A, metadata: {name: a, finalizers: [example.org/b]}, data: {a: 1}}}}}
    - {manager: c, apply: {spec: {inner: {metadata: {finalizers: [example.org/c]}}}}}

- name: updates own what they change
  shows: owners
  spec: *merged
  steps:
    - {manager: a, create: {metadata: {labels: {a: b}}, spec: {set: [a], byName: {one: {a: x}}, ports: [{port: 1}], free: {map: {a: 1}}}}}
    - {manager: b, update: {spec: {set: [a, b], byName: {one: {a: z}}, ports: [{port: 2}], whole: {a: b}}}}
    - {manager: c, apply: {spec: {byName: {one: {a: w}}}}}

- name: the status has its own owners
  shows: owners
  schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
  versions: [{subresources: {status: {}}}]
  steps:
    - {manager: a, apply: {spec: {a: 1}, status: {a: 1}}}
    - {manager: b, apply: {spec: {a: 2}, status: {b: 1}}, status: true}
    - {manager: c, update: {status: {b: 1, c: 1}}, status: true}
    - {manager: b, apply: {status: {c: 2}}, status: true}

- name: entries keep their versions
  shows: owners
  spec: {type: object, properties: {a: {type: integer}, b: {type: integer}, c: {type: integer}}}
  versions: [{}, {name: v2, storage: false}]
  steps:
    - {manager: a, apply: {spec: {a: 1, b: 1}}}
    - {manager: b, apply: {spec: {a: 2}}, version: v2}
    - {manager: u, update: {spec: {a: 1, b: 1, c: 1}}}
    - {manager: u, update: {spec: {a: 3, b: 1, c: 1}}, version: v2}
    - {manager: b, apply: {spec: {a: 2}}}
    - {manager: a, apply: {spec: {c: 1}}, version: v2}
