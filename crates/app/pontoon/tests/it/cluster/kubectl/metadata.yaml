# One object of each kind that users write. `$N` is 1 when it's created, and 2 when it's changed.
{apiVersion: v1, kind: Namespace, metadata: {name: owned}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: own}, imagePullSecrets: [{name: s$N}]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: own}, data: {a: '$N'}}
---
apiVersion: v1
kind: Secret
metadata: {name: own, annotations: {kubernetes.io/service-account.name: own}}
type: kubernetes.io/service-account-token
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {type: NodePort, ports: [{port: 80, targetPort: 8$N}]}}
---
{apiVersion: v1, kind: Endpoints, metadata: {name: own}, subsets: [{addresses: [{ip: 192.0.2.$N}], ports: [{port: 80}]}]}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: own}, addressType: IPv4, endpoints: [{addresses: [192.0.2.$N]}]}
---
{apiVersion: v1, kind: Event, metadata: {name: own}, involvedObject: {kind: Pod, name: own, namespace: owned}, count: $N}
---
{apiVersion: v1, kind: LimitRange, metadata: {name: own}, spec: {limits: [{type: Container, defaultRequest: {cpu: $Nm}}]}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: own}, spec: {capacity: {storage: $NGi}, accessModes: [ReadWriteOnce], storageClassName: own, hostPath: {path: /own}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: own}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}
---
{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: own}, handler: runc}
---
apiVersion: v1
kind: Pod
metadata: {name: own}
spec:
  runtimeClassName: own
  serviceAccountName: own
  containers: [{name: c, image: pontoon.local/hello, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: own}}]
---
{apiVersion: v1, kind: PodTemplate, metadata: {name: own}, template: {spec: {containers: [{name: c, image: 'i:$N'}]}}}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: own}
spec: {replicas: 0, template: {metadata: {labels: {app: rc}}, spec: {containers: [{name: c, image: 'i:$N'}]}}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: own}
spec:
  replicas: 0
  selector: {matchLabels: {app: rs}}
  template: {metadata: {labels: {app: rs}}, spec: {containers: [{name: c, image: 'i:$N'}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: own, annotations: {pontoon.io/restart-on-change: 'true'}}
spec:
  replicas: 0
  selector: {matchLabels: {app: deployment}}
  template:
    metadata: {labels: {app: deployment}}
    spec: {containers: [{name: c, image: 'i:$N', envFrom: [{configMapRef: {name: own}}]}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: own}
spec:
  replicas: 0
  selector: {matchLabels: {app: sts}}
  template: {metadata: {labels: {app: sts}}, spec: {containers: [{name: c, image: 'i:$N'}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: own}
spec:
  selector: {matchLabels: {app: ds}}
  template: {metadata: {labels: {app: ds}}, spec: {nodeSelector: {no-node: a}, containers: [{name: c, image: 'i:$N'}]}}
---
{apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: own}, revision: $N, data: {}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: own, labels: {app: job}}
spec: {suspend: true, parallelism: $N, template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: own}
spec:
  schedule: $N 0 29 2 *
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: own}, spec: {maxReplicas: $N, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: own}}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: own}, spec: {maxUnavailable: $N, selector: {}}}
---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: own}, spec: {holderIdentity: h$N}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: own}
spec:
  ingressClassName: pontoon
  rules:
  - host: own$N.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: missing, port: {number: 80}}}}]}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: own}, spec: {controller: example.com/own}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: own}, spec: {podSelector: {matchLabels: {app: a$N}}}}
---
{apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 192.0.2.1}, spec: {parentRef: {resource: services, name: own}}}
---
{apiVersion: pontoon.io/v1, kind: Network, metadata: {name: own}, spec: {}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: own}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: own}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: own}, roleRef: {kind: Role, name: own}, subjects: [{kind: User, name: u$N}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: own}, roleRef: {kind: ClusterRole, name: own}, subjects: [{kind: User, name: u$N}]}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: own}, value: 1, description: d$N}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: own}, provisioner: own.example.com}
---
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: own.example.com}, spec: {}}
---
{apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: {name: own}, storageClassName: own, capacity: $NGi}
---
{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: own}, driverName: own.example.com, parameters: {a: b}}
---
{apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: own}, spec: {}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: own}, spec: {}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: own}, spec: {spec: {}}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: own}, spec: {driver: own.example.com, allNodes: true, pool: {name: own, generation: $N, resourceSliceCount: 1}}}
---
{apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: {name: own}, spec: {type: Limited, limited: {nominalConcurrencyShares: $N, limitResponse: {type: Reject}}}}
---
{apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: own}, spec: {matchingPrecedence: 10$N, priorityLevelConfiguration: {name: own}}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, metadata: {name: own}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: own}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: own}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [none]}]}
  validations: [{expression: $N > 0}]
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: own}, spec: {policyName: own, validationActions: [Audit]}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: own}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [none]}]}
  reinvocationPolicy: Never
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "add", path: "/a", value: $N}]'}}]
---
{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, metadata: {name: own}, spec: {policyName: own}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: owns.owned.example.com}
spec:
  group: owned.example.com
  scope: Namespaced
  names: {kind: Own, plural: owns}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, description: d$N}}}]
---
{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.owned.example.com}, spec: {group: owned.example.com, version: v1, groupPriorityMinimum: 1000, versionPriority: 100}}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: own}
spec:
  signerName: example.com/own
  usages: [client auth]
  request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTk1FRUNBUUF3RGpFTU1Bb0dBMVVFQXd3RGIzZHVNQ293QlFZREsyVndBeUVBNlhMU2N4bTVNenNlczNsZgpnZXM5YkFlSGhVcFZaV1N1ME1rUUp1YkVoNFdnQURBRkJnTXJaWEFEUVFBWG82TkJMQmVLVytoN0xJc3Y5TWc0Ck1sSHpoVkFtWE9rWE5pdmh0WFp6OVU3QTFXdVNSZ1RNdExzM3owSHVqY29pTkQ1cmpBd3NPV0ZXMkI0MUZFY1AKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
---
apiVersion: pontoon.io/v1
kind: Stack
metadata: {name: own}
spec: {version: {files: {compose.yaml: 'services: {web: {image: pontoon.local/hello, deploy: {replicas: 0}, environment: {N: "$N"}}}'}}}
---
# Last, because it refuses objects until it's counted.
{apiVersion: v1, kind: ResourceQuota, metadata: {name: own}, spec: {hard: {count/nones.example.com: '$N'}}}
