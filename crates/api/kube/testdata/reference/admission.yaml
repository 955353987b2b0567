# The kinds that configure admission. They match a resource that does not exist, so nothing is called.
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingWebhookConfiguration
    metadata: {name: mutating}
    webhooks: &webhooks
    - name: hook.example.com
      clientConfig: {service: {namespace: default, name: hook}}
      admissionReviewVersions: [v1]
      sideEffects: None
      rules: &rules [{operations: [CREATE], apiGroups: [example.com], apiVersions: ["*"], resources: [nothings]}]
  steps: &webhook-steps
  - strategic: {webhooks: [{name: hook.example.com, timeoutSeconds: 5}]}
  - strategic: {webhooks: [{name: hook.example.com, timeoutSeconds: 31}]}
  - strategic: {webhooks: [{name: hook.example.com, sideEffects: Some}]}
  - strategic: {webhooks: [{name: hook.example.com, matchConditions: [{name: a, expression: "object.metadata.name == 'a'"}]}]}
  - strategic: {webhooks: [{name: hook.example.com, matchConditions: [{name: b, expression: "1 +"}]}]}
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingWebhookConfiguration
    metadata: {name: validating}
    webhooks: *webhooks
  steps: *webhook-steps
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    metadata: {name: policy}
    spec: {matchConstraints: {resourceRules: *rules}, validations: [{expression: object.spec.size < 5}]}
  steps:
  - merge: {spec: {failurePolicy: Ignore}}
  - merge: {spec: {validations: [{expression: "nothing(1)"}]}}
  - merge: {spec: {validations: null}}
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicyBinding
    metadata: {name: binding}
    spec: {policyName: policy, validationActions: [Deny], matchResources: {}}
  steps:
  - merge: {spec: {validationActions: [Warn, Audit]}}
  - merge: {spec: {validationActions: [Warn, Deny]}}
  - merge: {spec: {paramRef: {name: a}}}
