# Where Pontoon answers differently from kube-apiserver, and why. If users may notice, `docs` is a part of the line
# in docs/reference/kubernetes.md.
# Each of `lines` is a part of lines of the comparison: `KIND/NAME STEP PATH: KUBE-APISERVER'S VALUE, here OURS`.
- why: Go cannot leave out a struct or some scalars; to clients they are the same as none.
  lines:
  - "metadata: {}, here none"
  - '.divisor: "0", here none'
  - ".conditions: {}, here none"
  - "ource: {}, here none"
  - '.reportingComponent: "", here none'
  - '.reportingInstance: "", here none'
  - ".status.nodeInfo."
  - ".kubeletEndpoint.Port: 0, here none"
- why: Objects are stored as they were sent, and not decoded into Go's types.
  docs: 'empty values, such as `value: ""`'
  lines: [".hostPort: none, here 0"]
- why: With the limit 0, each request is above the limit.
  docs: "`null` among `requests` and `limits`"
  lines: ['.limits.cpu: "0", here none', '.requests.cpu: "0", here none']
- why: Nodes and older managers cannot read a condition without a time.
  lines: ['.lastTransitionTime: null, here "0001-01-01T00:00:00Z"', "PodDisruptionBudget/budget step 3 .code: 422"]
- why: The pods of a lost node are replaced at once.
  docs: default tolerations
  lines: [".spec.tolerations[]"]
- why: A Node is created when its node joins, and has its condition from the start.
  lines: [".spec.taints[]"]
- why: Clients read the annotation from ControllerRevisions, which have it.
  lines: [deprecated.daemonset.template.generation]
- why: Kubernetes counts the changes of this kind alone from none, and nothing observes the count.
  lines: ["CSIDriver/example.test step 1 .metadata.generation: 1, here none"]
- why: The cluster has one family of addresses.
  lines: ['"RequireDualStack", here "SingleStack"', '.ipFamilies[]: "IPv6", here none']
- why: It is the client's mistake.
  lines: [".code: 500, here 400"]
- why: The cluster has one range of Services.
  docs: A ServiceCIDR other than `kubernetes`
  lines: [ServiceCIDR/more]
- why: Go writes a list or an object that is not set as `null`.
  lines: ['.status.conditions: "<null>", here none', '[].object: "<null>", here none']
- why: A definition is a built-in kind, and those keep the fields of newer versions.
  docs: Unknown fields, unless validation is strict
  lines: ["unknown definition .spec.versions[]."]
- why: Objects are converted when they are read, so nothing has to notice a new storage version.
  lines: [.storageVersionHash]
- why: These are checked while the body is decoded, as for built-in kinds.
  lines: ["(create v1) .code: 422, here 400", "(merge v1/a?fieldValidation=Strict) .code: 422, here 400"]
- why: Kubernetes prunes in three passes.
  lines: ["fields step 1 (create v1?dryRun=All) .warnings", "fields step 2 (create v1?fieldValidation=Strict) .message"]
- why: Kubernetes fails at these requests.
  lines: ["(protobuf v1) .code: 0, here 415", "(apply v1beta1/a?fieldManager=old) .code: 500, here 409"]
- why: Clients do not read it.
  lines: ['.metadata.managedFields[].time: none, here "chosen"']
- why: The status of a built-in kind is checked only for its types.
  lines: ["APIService/v1.local.test step 4 .code: 422, here 200"]
