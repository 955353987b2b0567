# Cases of patches. `how` is json, merge, or the kind of a strategic merge patch.
# Either `want` or (part of the) `error` follows.

- name: RFC 6902 adds, replaces and removes
  how: json
  object: {metadata: {labels: {a: "1", b: "2"}}, items: [1, 2]}
  patch:
    - {op: test, path: /metadata/labels/a, value: "1"}
    - {op: replace, path: /metadata/labels/a, value: "x"}
    - {op: remove, path: /metadata/labels/b}
    - {op: add, path: /items/-, value: 3}
    - {op: add, path: /metadata/labels/c~1d, value: "3"}
  want: {metadata: {labels: {a: "x", c/d: "3"}}, items: [1, 2, 3]}

- name: RFC 6902 does all or nothing
  how: json
  object: {a: 1}
  patch: [{op: add, path: /b, value: 2}, {op: test, path: /a, value: 5}]
  error: the server rejected our request

- name: RFC 6902 refuses a path that is not there
  how: json
  object: {a: 1}
  patch: [{op: remove, path: /b/c}]
  error: the server rejected our request

- name: as in Kubernetes, replace adds a member, an absent one is null, and indexes can be negative
  how: json
  object: {l: [{a: 1}, {a: 2}, {a: 3}]}
  patch:
    - {op: test, path: /b, value: null}
    - {op: replace, path: /b, value: 1}
    - {op: remove, path: /l/-1}
    - {op: replace, path: /l/-1/c, value: 4}
    - {op: add, path: /l/-1, value: 5}
    - {op: add, path: /l/-, value: 6}
  want: {b: 1, l: [{a: 1}, {a: 2, c: 4}, 5, 6]}

- name: replace adds no item
  how: json
  object: {l: [1]}
  patch: [{op: replace, path: /l/1, value: 2}]
  error: the server rejected our request

- name: a negative index before the first item
  how: json
  object: {l: [1]}
  patch: [{op: remove, path: /l/-2}]
  error: the server rejected our request

- name: a member with a value is not null
  how: json
  object: {a: []}
  patch: [{op: test, path: /a, value: null}]
  error: the server rejected our request

- name: RFC 6902 refuses an unknown operation
  how: json
  object: {a: 1}
  patch: [{op: frobnicate, path: /a}]
  error: error decoding patch

- name: RFC 6902 must be a list
  how: json
  object: {a: 1}
  patch: {op: remove, path: /a}
  error: error decoding patch

- name: RFC 7386 replaces lists and removes nulls
  how: merge
  object: {a: {b: 1, c: 2}, l: [1, 2]}
  patch: {a: {b: null, d: 3}, l: [9]}
  want: {a: {c: 2, d: 3}, l: [9]}

- name: unlike RFC 7386, objects in lists lose their nulls, too
  how: merge
  object: {a: 1}
  patch: {a: {b: null}, l: [null, {c: null, d: [{e: null}]}]}
  want: {a: {}, l: [null, {d: [{}]}]}

- name: RFC 7386 must be an object
  how: merge
  object: {a: 1}
  patch: [1]
  error: must be a JSON object

- name: maps merge, null deletes
  how: Pod
  object: {metadata: {labels: {a: "1", b: "2"}}}
  patch: {metadata: {labels: {b: null, c: "3"}}}
  want: {metadata: {labels: {a: "1", c: "3"}}}

- name: containers merge by name and their env by name
  how: Deployment
  object: {spec: {template: {spec: {containers: [{name: a, image: old, env: [{name: X, value: "1"}]}, {name: b, image: keep}]}}}}
  patch: {spec: {template: {spec: {containers: [{name: a, image: new, env: [{name: Y, value: "2"}]}, {name: c, image: more}]}}}}
  want: {spec: {template: {spec: {containers: [{name: a, image: new, env: [{name: Y, value: "2"}, {name: X, value: "1"}]}, {name: c, image: more}, {name: b, image: keep}]}}}}

- name: $patch delete takes an item out of a merged list
  how: Pod
  object: {spec: {containers: [{name: a}, {name: b}]}}
  patch: {spec: {containers: [{name: a, $patch: delete}]}}
  want: {spec: {containers: [{name: b}]}}

- name: deleting what is not there is fine
  how: Pod
  object: {spec: {containers: [{name: b}]}}
  patch: {spec: {containers: [{name: a, $patch: delete}]}}
  want: {spec: {containers: [{name: b}]}}

- name: $patch replace in a list replaces the list
  how: Pod
  object: {spec: {containers: [{name: a}, {name: b}]}}
  patch: {spec: {containers: [{$patch: replace}, {name: c}]}}
  want: {spec: {containers: [{name: c}]}}

- name: $patch replace in a map replaces the map
  how: Pod
  object: {metadata: {labels: {a: "1", b: "2"}}}
  patch: {metadata: {labels: {$patch: replace, c: "3"}}}
  want: {metadata: {labels: {c: "3"}}}

- name: $patch delete in a map empties it
  how: Pod
  object: {metadata: {labels: {a: "1"}}}
  patch: {metadata: {labels: {$patch: delete}}}
  want: {metadata: {labels: {}}}

- name: an unknown directive is refused
  how: Pod
  object: {metadata: {labels: {a: "1"}}}
  patch: {metadata: {labels: {$patch: explode}}}
  error: unknown patch directive

- name: an item without its merge key is refused
  how: Pod
  object: {spec: {containers: [{name: a}]}}
  patch: {spec: {containers: [{image: x}]}}
  error: "does not contain declared merge key: name"

- name: service ports merge by port
  how: Service
  object: {spec: {ports: [{port: 80, targetPort: 1}, {port: 81}]}}
  patch: {spec: {ports: [{port: 80, targetPort: 2}]}}
  want: {spec: {ports: [{port: 80, targetPort: 2}, {port: 81}]}}

- name: tolerations are replaced as a whole
  how: Pod
  object: {spec: {tolerations: [{key: a}, {key: b}]}}
  patch: {spec: {tolerations: [{key: c}]}}
  want: {spec: {tolerations: [{key: c}]}}

- name: taints of a node are replaced as a whole
  how: Node
  object: {spec: {taints: [{key: a}], unschedulable: true}}
  patch: {spec: {taints: [{key: b}], unschedulable: null}}
  want: {spec: {taints: [{key: b}]}}

- name: conditions merge by type
  how: Node
  object: {status: {conditions: [{type: Ready, status: "True"}, {type: Disk, status: "False"}]}}
  patch: {status: {conditions: [{type: Ready, status: Unknown}]}}
  want: {status: {conditions: [{type: Ready, status: Unknown}, {type: Disk, status: "False"}]}}

- name: finalizers are a set
  how: Pod
  object: {metadata: {finalizers: [a, b]}}
  patch: {metadata: {finalizers: [b, c]}}
  want: {metadata: {finalizers: [a, b, c]}}

- name: $deleteFromPrimitiveList takes out of a set
  how: Pod
  object: {metadata: {finalizers: [a, b, c]}}
  patch: {metadata: {$deleteFromPrimitiveList/finalizers: [b]}}
  want: {metadata: {finalizers: [a, c]}}

- name: deletion, addition and order of a set together
  how: Pod
  object: {metadata: {finalizers: [a, b, c]}}
  patch: {metadata: {$deleteFromPrimitiveList/finalizers: [b], $setElementOrder/finalizers: [d, c, a], finalizers: [d]}}
  want: {metadata: {finalizers: [d, c, a]}}

- name: owner references merge by uid
  how: Pod
  object: {metadata: {ownerReferences: [{uid: u1, name: x}, {uid: u2}]}}
  patch: {metadata: {ownerReferences: [{uid: u1, $patch: delete}]}}
  want: {metadata: {ownerReferences: [{uid: u2}]}}

- name: $retainKeys drops the other members of a union
  how: Deployment
  object: {spec: {strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1}}}}
  patch: {spec: {strategy: {$retainKeys: [type], type: Recreate}}}
  want: {spec: {strategy: {type: Recreate}}}

- name: $retainKeys in an item of a merged list
  how: Pod
  object: {spec: {volumes: [{name: v, emptyDir: {}}]}}
  patch: {spec: {volumes: [{name: v, $retainKeys: [name, hostPath], hostPath: {path: /x}}]}}
  want: {spec: {volumes: [{name: v, hostPath: {path: /x}}]}}

- name: $retainKeys must cover what the patch sets
  how: Deployment
  object: {spec: {strategy: {type: RollingUpdate}}}
  patch: {spec: {strategy: {$retainKeys: [type], type: Recreate, other: 1}}}
  error: not in its $retainKeys

- name: $setElementOrder sorts, items of the server keep their places
  how: Pod
  object: {spec: {containers: [{name: server1}, {name: a}, {name: b}, {name: server2}]}}
  patch: {spec: {$setElementOrder/containers: [{name: b}, {name: a}], containers: [{name: a, image: x}]}}
  want: {spec: {containers: [{name: server1}, {name: b}, {name: a, image: x}, {name: server2}]}}

- name: $setElementOrder alone sorts as well
  how: Pod
  object: {spec: {containers: [{name: a}, {name: b}]}}
  patch: {spec: {$setElementOrder/containers: [{name: b}, {name: a}]}}
  want: {spec: {containers: [{name: b}, {name: a}]}}

- name: an item that has no place in the order is refused
  how: Pod
  object: {spec: {containers: [{name: a}]}}
  patch: {spec: {$setElementOrder/containers: [{name: a}], containers: [{name: b}]}}
  error: doesn't match $setElementOrder

- name: directives and nulls do not survive in what is new
  how: Pod
  object: {}
  patch: {spec: {containers: [{name: a, image: null, env: [{name: X, $patch: delete}, {name: Y, value: "1"}]}], $setElementOrder/containers: [{name: a}]}}
  want: {spec: {containers: [{name: a, env: [{name: Y, value: "1"}]}]}}

- name: a map takes the place of a value of another type
  how: ConfigMap
  object: {data: 5}
  patch: {data: {a: b}}
  want: {data: {a: b}}

- name: the selector of a disruption budget is replaced
  how: PodDisruptionBudget
  object: {spec: {minAvailable: 1, selector: {matchLabels: {a: b, c: d}}}}
  patch: {spec: {selector: {matchLabels: {e: f}}}}
  want: {spec: {minAvailable: 1, selector: {matchLabels: {e: f}}}}
