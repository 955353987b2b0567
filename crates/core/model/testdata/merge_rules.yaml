# How server-side apply merges the fields of Kubernetes' kinds: the schema of client-go 0.36.4
# (`applyconfigurations/internal/internal.go`), by type. A field has
#   set: the list is a set
#   keys: the keys of the list's items
#   atomic: the map, or each item of the list, has one set of owners
#   of: the type of the value, or of the list's items, which has such fields
# Other fields are omitted, and so is what is below atomic lists. Omitted are also the volume
# sources that nodes cannot mount, and `inlineVolumeSpec` of VolumeAttachments, which cannot change.
admissionregistration.v1.MutatingAdmissionPolicy:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: admissionregistration.v1.MutatingAdmissionPolicySpec}
admissionregistration.v1.MutatingAdmissionPolicyBinding:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: admissionregistration.v1.MutatingAdmissionPolicyBindingSpec}
admissionregistration.v1.MutatingAdmissionPolicyBindingSpec:
  matchResources: {atomic: true}
  paramRef: {atomic: true}
admissionregistration.v1.MutatingAdmissionPolicySpec:
  matchConditions: {keys: [name]}
  matchConstraints: {atomic: true}
  paramKind: {atomic: true}
admissionregistration.v1.MutatingWebhook:
  matchConditions: {keys: [name]}
  namespaceSelector: {atomic: true}
  objectSelector: {atomic: true}
admissionregistration.v1.MutatingWebhookConfiguration:
  metadata: {of: meta.v1.ObjectMeta}
  webhooks: {keys: [name], of: admissionregistration.v1.MutatingWebhook}
admissionregistration.v1.ValidatingAdmissionPolicy:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: admissionregistration.v1.ValidatingAdmissionPolicySpec}
  status: {of: admissionregistration.v1.ValidatingAdmissionPolicyStatus}
admissionregistration.v1.ValidatingAdmissionPolicyBinding:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec}
admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec:
  matchResources: {atomic: true}
  paramRef: {atomic: true}
  validationActions: {set: true}
admissionregistration.v1.ValidatingAdmissionPolicySpec:
  matchConditions: {keys: [name]}
  matchConstraints: {atomic: true}
  paramKind: {atomic: true}
  variables: {keys: [name], atomic: true}
admissionregistration.v1.ValidatingAdmissionPolicyStatus:
  conditions: {keys: [type]}
admissionregistration.v1.ValidatingWebhook:
  matchConditions: {keys: [name]}
  namespaceSelector: {atomic: true}
  objectSelector: {atomic: true}
admissionregistration.v1.ValidatingWebhookConfiguration:
  metadata: {of: meta.v1.ObjectMeta}
  webhooks: {keys: [name], of: admissionregistration.v1.ValidatingWebhook}
apiextensions.v1.CustomResourceDefinition:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: apiextensions.v1.CustomResourceDefinitionStatus}
apiextensions.v1.CustomResourceDefinitionStatus:
  conditions: {keys: [type]}
apiregistration.v1.APIService:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: apiregistration.v1.APIServiceStatus}
apiregistration.v1.APIServiceStatus:
  conditions: {keys: [type]}
apps.v1.ControllerRevision:
  data: {atomic: true}
  metadata: {of: meta.v1.ObjectMeta}
apps.v1.DaemonSet:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: apps.v1.DaemonSetSpec}
  status: {of: apps.v1.DaemonSetStatus}
apps.v1.DaemonSetSpec:
  selector: {atomic: true}
  template: {of: core.v1.PodTemplateSpec}
apps.v1.DaemonSetStatus:
  conditions: {keys: [type]}
apps.v1.Deployment:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: apps.v1.DeploymentSpec}
  status: {of: apps.v1.DeploymentStatus}
apps.v1.DeploymentSpec:
  selector: {atomic: true}
  template: {of: core.v1.PodTemplateSpec}
apps.v1.DeploymentStatus:
  conditions: {keys: [type]}
apps.v1.ReplicaSet:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: apps.v1.ReplicaSetSpec}
  status: {of: apps.v1.ReplicaSetStatus}
apps.v1.ReplicaSetSpec:
  selector: {atomic: true}
  template: {of: core.v1.PodTemplateSpec}
apps.v1.ReplicaSetStatus:
  conditions: {keys: [type]}
apps.v1.StatefulSet:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: apps.v1.StatefulSetSpec}
  status: {of: apps.v1.StatefulSetStatus}
apps.v1.StatefulSetSpec:
  selector: {atomic: true}
  template: {of: core.v1.PodTemplateSpec}
apps.v1.StatefulSetStatus:
  conditions: {keys: [type]}
autoscaling.v1.HorizontalPodAutoscaler:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: autoscaling.v1.HorizontalPodAutoscalerSpec}
autoscaling.v1.HorizontalPodAutoscalerSpec:
  scaleTargetRef: {atomic: true}
autoscaling.v2.HorizontalPodAutoscaler:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: autoscaling.v2.HorizontalPodAutoscalerStatus}
autoscaling.v2.HorizontalPodAutoscalerStatus:
  conditions: {keys: [type]}
batch.v1.CronJob:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: batch.v1.CronJobSpec}
batch.v1.CronJobSpec:
  jobTemplate: {of: batch.v1.JobTemplateSpec}
batch.v1.Job:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: batch.v1.JobSpec}
  status: {of: batch.v1.JobStatus}
batch.v1.JobSpec:
  selector: {atomic: true}
  template: {of: core.v1.PodTemplateSpec}
batch.v1.JobStatus:
  uncountedTerminatedPods: {of: batch.v1.UncountedTerminatedPods}
batch.v1.JobTemplateSpec:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: batch.v1.JobSpec}
batch.v1.UncountedTerminatedPods:
  failed: {set: true}
  succeeded: {set: true}
certificates.v1.CertificateSigningRequest:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: certificates.v1.CertificateSigningRequestStatus}
certificates.v1.CertificateSigningRequestStatus:
  conditions: {keys: [type]}
coordination.v1.Lease:
  metadata: {of: meta.v1.ObjectMeta}
core.v1.Affinity:
  nodeAffinity: {of: core.v1.NodeAffinity}
core.v1.ConfigMap:
  metadata: {of: meta.v1.ObjectMeta}
core.v1.Container:
  env: {keys: [name], of: core.v1.EnvVar}
  ports: {keys: [containerPort, protocol]}
  resources: {of: core.v1.ResourceRequirements}
  volumeDevices: {keys: [devicePath]}
  volumeMounts: {keys: [mountPath]}
core.v1.Endpoints:
  metadata: {of: meta.v1.ObjectMeta}
core.v1.EnvVar:
  valueFrom: {of: core.v1.EnvVarSource}
core.v1.EnvVarSource:
  configMapKeyRef: {atomic: true}
  fieldRef: {atomic: true}
  fileKeyRef: {atomic: true}
  resourceFieldRef: {atomic: true}
  secretKeyRef: {atomic: true}
core.v1.EphemeralContainer:
  env: {keys: [name], of: core.v1.EnvVar}
  ports: {keys: [containerPort, protocol]}
  resources: {of: core.v1.ResourceRequirements}
  volumeDevices: {keys: [devicePath]}
  volumeMounts: {keys: [mountPath]}
core.v1.EphemeralVolumeSource:
  volumeClaimTemplate: {of: core.v1.PersistentVolumeClaimTemplate}
core.v1.Event:
  involvedObject: {atomic: true}
  metadata: {of: meta.v1.ObjectMeta}
  related: {atomic: true}
core.v1.LimitRange:
  metadata: {of: meta.v1.ObjectMeta}
core.v1.Namespace:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: core.v1.NamespaceStatus}
core.v1.NamespaceStatus:
  conditions: {keys: [type]}
core.v1.Node:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.NodeSpec}
  status: {of: core.v1.NodeStatus}
core.v1.NodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution: {atomic: true}
core.v1.NodeSpec:
  podCIDRs: {set: true}
core.v1.NodeStatus:
  addresses: {keys: [type]}
  conditions: {keys: [type]}
core.v1.PersistentVolume:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.PersistentVolumeSpec}
core.v1.PersistentVolumeClaim:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.PersistentVolumeClaimSpec}
  status: {of: core.v1.PersistentVolumeClaimStatus}
core.v1.PersistentVolumeClaimSpec:
  dataSource: {atomic: true}
  selector: {atomic: true}
core.v1.PersistentVolumeClaimStatus:
  conditions: {keys: [type]}
core.v1.PersistentVolumeClaimTemplate:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.PersistentVolumeClaimSpec}
core.v1.PersistentVolumeSpec:
  claimRef: {atomic: true}
  nodeAffinity: {of: core.v1.VolumeNodeAffinity}
core.v1.Pod:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.PodSpec}
  status: {of: core.v1.PodStatus}
core.v1.PodSpec:
  affinity: {of: core.v1.Affinity}
  containers: {keys: [name], of: core.v1.Container}
  ephemeralContainers: {keys: [name], of: core.v1.EphemeralContainer}
  hostAliases: {keys: [ip]}
  imagePullSecrets: {keys: [name], atomic: true}
  initContainers: {keys: [name], of: core.v1.Container}
  nodeSelector: {atomic: true}
  resourceClaims: {keys: [name]}
  resources: {of: core.v1.ResourceRequirements}
  schedulingGates: {keys: [name]}
  topologySpreadConstraints: {keys: [topologyKey, whenUnsatisfiable], of: core.v1.TopologySpreadConstraint}
  volumes: {keys: [name], of: core.v1.Volume}
core.v1.PodStatus:
  conditions: {keys: [type]}
  podIPs: {keys: [ip]}
  resourceClaimStatuses: {keys: [name]}
  resources: {of: core.v1.ResourceRequirements}
core.v1.PodTemplate:
  metadata: {of: meta.v1.ObjectMeta}
  template: {of: core.v1.PodTemplateSpec}
core.v1.PodTemplateSpec:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.PodSpec}
core.v1.ReplicationController:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.ReplicationControllerSpec}
  status: {of: core.v1.ReplicationControllerStatus}
core.v1.ReplicationControllerSpec:
  selector: {atomic: true}
  template: {of: core.v1.PodTemplateSpec}
core.v1.ReplicationControllerStatus:
  conditions: {keys: [type]}
core.v1.ResourceQuota:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.ResourceQuotaSpec}
core.v1.ResourceQuotaSpec:
  scopeSelector: {atomic: true}
core.v1.ResourceRequirements:
  claims: {keys: [name]}
core.v1.Secret:
  metadata: {of: meta.v1.ObjectMeta}
core.v1.Service:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: core.v1.ServiceSpec}
  status: {of: core.v1.ServiceStatus}
core.v1.ServiceAccount:
  metadata: {of: meta.v1.ObjectMeta}
  secrets: {keys: [name], atomic: true}
core.v1.ServiceSpec:
  ports: {keys: [port, protocol]}
  selector: {atomic: true}
core.v1.ServiceStatus:
  conditions: {keys: [type]}
core.v1.TopologySpreadConstraint:
  labelSelector: {atomic: true}
core.v1.Volume:
  ephemeral: {of: core.v1.EphemeralVolumeSource}
core.v1.VolumeNodeAffinity:
  required: {atomic: true}
discovery.v1.EndpointSlice:
  metadata: {of: meta.v1.ObjectMeta}
events.v1.Event:
  metadata: {of: meta.v1.ObjectMeta}
  regarding: {atomic: true}
  related: {atomic: true}
flowcontrol.v1.FlowSchema:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: flowcontrol.v1.FlowSchemaStatus}
flowcontrol.v1.FlowSchemaStatus:
  conditions: {keys: [type]}
flowcontrol.v1.PriorityLevelConfiguration:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: flowcontrol.v1.PriorityLevelConfigurationStatus}
flowcontrol.v1.PriorityLevelConfigurationStatus:
  conditions: {keys: [type]}
meta.v1.ObjectMeta:
  finalizers: {set: true}
  ownerReferences: {keys: [uid], atomic: true}
networking.v1.IPAddress:
  metadata: {of: meta.v1.ObjectMeta}
networking.v1.Ingress:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: networking.v1.IngressSpec}
networking.v1.IngressBackend:
  resource: {atomic: true}
  service: {of: networking.v1.IngressServiceBackend}
networking.v1.IngressClass:
  metadata: {of: meta.v1.ObjectMeta}
networking.v1.IngressServiceBackend:
  port: {atomic: true}
networking.v1.IngressSpec:
  defaultBackend: {of: networking.v1.IngressBackend}
networking.v1.NetworkPolicy:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: networking.v1.NetworkPolicySpec}
networking.v1.NetworkPolicySpec:
  podSelector: {atomic: true}
networking.v1.ServiceCIDR:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: networking.v1.ServiceCIDRStatus}
networking.v1.ServiceCIDRStatus:
  conditions: {keys: [type]}
node.v1.RuntimeClass:
  metadata: {of: meta.v1.ObjectMeta}
  scheduling: {of: node.v1.Scheduling}
node.v1.Scheduling:
  nodeSelector: {atomic: true}
policy.v1.PodDisruptionBudget:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: policy.v1.PodDisruptionBudgetSpec}
  status: {of: policy.v1.PodDisruptionBudgetStatus}
policy.v1.PodDisruptionBudgetSpec:
  selector: {atomic: true}
policy.v1.PodDisruptionBudgetStatus:
  conditions: {keys: [type]}
rbac.v1.ClusterRole:
  metadata: {of: meta.v1.ObjectMeta}
rbac.v1.ClusterRoleBinding:
  metadata: {of: meta.v1.ObjectMeta}
  roleRef: {atomic: true}
rbac.v1.Role:
  metadata: {of: meta.v1.ObjectMeta}
rbac.v1.RoleBinding:
  metadata: {of: meta.v1.ObjectMeta}
  roleRef: {atomic: true}
resource.v1.AllocatedDeviceStatus:
  conditions: {keys: [type]}
  data: {atomic: true}
resource.v1.AllocationResult:
  nodeSelector: {atomic: true}
resource.v1.DeviceClass:
  metadata: {of: meta.v1.ObjectMeta}
resource.v1.ResourceClaim:
  metadata: {of: meta.v1.ObjectMeta}
  status: {of: resource.v1.ResourceClaimStatus}
resource.v1.ResourceClaimStatus:
  allocation: {of: resource.v1.AllocationResult}
  devices: {keys: [device, driver, pool, shareID], of: resource.v1.AllocatedDeviceStatus}
  reservedFor: {keys: [uid]}
resource.v1.ResourceClaimTemplate:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: resource.v1.ResourceClaimTemplateSpec}
resource.v1.ResourceClaimTemplateSpec:
  metadata: {of: meta.v1.ObjectMeta}
resource.v1.ResourceSlice:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: resource.v1.ResourceSliceSpec}
resource.v1.ResourceSliceSpec:
  nodeSelector: {atomic: true}
scheduling.v1.PriorityClass:
  metadata: {of: meta.v1.ObjectMeta}
storage.v1.CSIDriver:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: storage.v1.CSIDriverSpec}
storage.v1.CSIDriverSpec:
  volumeLifecycleModes: {set: true}
storage.v1.CSINode:
  metadata: {of: meta.v1.ObjectMeta}
  spec: {of: storage.v1.CSINodeSpec}
storage.v1.CSINodeSpec:
  drivers: {keys: [name]}
storage.v1.CSIStorageCapacity:
  metadata: {of: meta.v1.ObjectMeta}
  nodeTopology: {atomic: true}
storage.v1.StorageClass:
  metadata: {of: meta.v1.ObjectMeta}
storage.v1.VolumeAttachment:
  metadata: {of: meta.v1.ObjectMeta}
storage.v1.VolumeAttributesClass:
  metadata: {of: meta.v1.ObjectMeta}
