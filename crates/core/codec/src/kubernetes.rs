//! The types of Kubernetes that have a [`Codec`](crate::Codec).

use k8s_openapi::api::{
    admissionregistration, apps, autoscaling, batch, certificates, coordination, core, discovery,
    events, flowcontrol, networking, node, policy, rbac, resource, scheduling, storage,
};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;

crate::codecs! {
    admissionregistration::v1 => {
        MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding, MutatingWebhookConfiguration,
        ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding, ValidatingWebhookConfiguration,
    }
    apiregistration::v1 => { APIService }
    apps::v1 => { ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet }
    autoscaling::v1 => { HorizontalPodAutoscaler }
    autoscaling::v2 => { HorizontalPodAutoscaler }
    batch::v1 => { CronJob, Job }
    certificates::v1 => { CertificateSigningRequest }
    coordination::v1 => { Lease }
    core::v1 => {
        ConfigMap, Endpoints, Event, LimitRange, Namespace, Node, PersistentVolume,
        PersistentVolumeClaim, Pod, PodTemplate, ReplicationController, ResourceQuota, Secret,
        Service, ServiceAccount,
    }
    discovery::v1 => { EndpointSlice }
    events::v1 => { Event }
    flowcontrol::v1 => { FlowSchema, PriorityLevelConfiguration }
    networking::v1 => { IPAddress, Ingress, IngressClass, NetworkPolicy, ServiceCIDR }
    node::v1 => { RuntimeClass }
    policy::v1 => { PodDisruptionBudget }
    rbac::v1 => { ClusterRole, ClusterRoleBinding, Role, RoleBinding }
    resource::v1 => { DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice }
    scheduling::v1 => { PriorityClass }
    storage::v1 => {
        CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment,
        VolumeAttributesClass,
    }

    // The parts of objects that are converted alone.
    core::v1 => { PodSpec, PodStatus, PodTemplateSpec, ResourceRequirements, ServiceSpec }
}
