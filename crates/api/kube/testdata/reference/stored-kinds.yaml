# The kinds of devices, addresses, certificates and flow control. src/tests/reference/case.rs has the format.
- object: {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: class}, spec: {selectors: [{cel: {expression: "false"}}]}}
  steps: [{strategic: {spec: {selectors: [{cel: {expression: "true"}}]}}}]
- object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    metadata: {name: claim}
    spec: &devices
      devices:
        requests:
        - {name: a, exactly: {deviceClassName: class}}
        - {name: b, firstAvailable: [{name: c, deviceClassName: class, allocationMode: All}]}
        config: [{opaque: {driver: example.test, parameters: {a: null}}}]
  steps: [{subresource: status, merge: {metadata: {labels: {ignored: a}}, status: {allocation: {}}}}]
- object: {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: template}, spec: {spec: *devices}}
- object:
    apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: slice}
    spec: {driver: example.test, nodeName: a, pool: {name: a, generation: 1, resourceSliceCount: 1}}
  steps: [{merge: {spec: {devices: [{name: a, attributes: {b: {bool: false}}, capacity: {c: {value: 1024Mi}}}]}}}]
- object: {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: "2001:db8::1"}, spec: {parentRef: {group: example.test, resource: things, name: a}}}
- object: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: more}, spec: {cidrs: [192.0.2.0/24]}}
- object: {apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {name: request}, spec: {request: "", signerName: example.test/a, usages: [any]}}
- object:
    apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: PriorityLevelConfiguration
    metadata: {name: level}
    spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}
  steps: [{merge: {spec: {limited: {nominalConcurrencyShares: 0}}}}]
# kube-apiserver would add a condition to a valid one, at a time of its own.
- object: {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: schema}, spec: {matchingPrecedence: 1, priorityLevelConfiguration: {name: level}}}
# The same goes for one with a Service.
- object:
    apiVersion: apiregistration.k8s.io/v1
    kind: APIService
    metadata: {name: v1.local.test}
    spec: {group: local.test, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
  steps:
  - merge: {spec: {versionPriority: 2}}
  - merge: {spec: {version: V, versionPriority: 1001, caBundle: AA==, insecureSkipTLSVerify: true}}
  - merge: {spec: {service: {port: 0}}}
  - {subresource: status, strategic: {status: {conditions: [{type: Own, status: Maybe}]}}}
  - {subresource: status, strategic: {metadata: {labels: {ignored: a}}, status: {conditions: [{type: Own, status: "True"}]}}}
