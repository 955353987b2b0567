# Where Pontoon answers differently from kube-apiserver, and why. `docs` is a part of the line in docs/reference/kubernetes.md.
# Each of `lines` is a part of lines of the comparison: `KIND/NAME STEP PATH: KUBE-APISERVER'S VALUE, here OURS`.
- why: Go cannot leave out a struct or some scalars; to clients they are the same as none.
  docs: empty values that nobody wrote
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
  docs: without `lastTransitionTime`
  lines: ['.lastTransitionTime: null, here "0001-01-01T00:00:00Z"', "PodDisruptionBudget/budget step 3 .code: 422"]
- why: The pods of a lost node are replaced at once.
  docs: default tolerations
  lines: [".spec.tolerations[]"]
- why: A Node is created when its node joins, and has its condition from the start.
  docs: the taint `node.kubernetes.io/not-ready`
  lines: [".spec.taints[]"]
- why: Nothing reads the annotation, and no claim can use such a class.
  docs: "`deprecated.daemonset.template.generation`"
  lines: [deprecated.daemonset.template.generation, kubernetes.io/vac-protection]
- why: Kubernetes counts the changes of this kind alone from none, and nothing observes the count.
  docs: the `generation` of a CSIDriver
  lines: ["CSIDriver/example.test step 1 .metadata.generation: 1, here none"]
- why: The cluster has one family of addresses.
  docs: headless Service without a selector
  lines: ['"RequireDualStack", here "SingleStack"', '.ipFamilies[]: "IPv6", here none']
- why: It is the client's mistake.
  docs: a malformed patch
  lines: [".code: 500, here 400"]
- why: The cluster has one range of Services.
  docs: A ServiceCIDR other than `kubernetes`
  lines: [ServiceCIDR/more]
