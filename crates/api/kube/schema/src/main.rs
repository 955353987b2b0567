//! Generates `src/openapi/definitions.json`: the schemas of `k8s-openapi` for the kinds that the
//! API serves, one definition per line.

use std::collections::BTreeMap;
use std::{fs, io};

use k8s_openapi::api::{
    admissionregistration::v1 as admission, apps::v1 as apps, authentication::v1 as authn,
    authorization::v1 as authz, autoscaling::v1 as autoscaling, autoscaling::v2 as autoscaling_v2,
    batch::v1 as batch, certificates::v1 as certificates, coordination::v1 as coordination,
    core::v1 as core, discovery::v1 as discovery, events::v1 as events,
    flowcontrol::v1 as flowcontrol, networking::v1 as networking, node::v1 as node,
    policy::v1 as policy, rbac::v1 as rbac, resource::v1 as resource, scheduling::v1 as scheduling,
    storage::v1 as storage,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1 as extensions;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1 as registration;
use schemars::generate::{SchemaGenerator, SchemaSettings};
use serde_json::Value;

macro_rules! register {
    ($schemas:expr; $($kind:ty),* $(,)?) => { $($schemas.subschema_for::<$kind>();)* };
}

fn main() -> io::Result<()> {
    let mut schemas = SchemaGenerator::new(SchemaSettings::draft07());
    register!(schemas;
        core::Namespace, core::Node,
        core::Pod, core::Service,
        core::Endpoints, core::ConfigMap,
        core::Secret, core::ServiceAccount,
        core::Event, core::Binding,
        core::PersistentVolume, core::PersistentVolumeClaim,
        core::PodTemplate, core::ReplicationController,
        core::LimitRange, core::ResourceQuota,
        admission::MutatingAdmissionPolicy, admission::MutatingAdmissionPolicyBinding,
        admission::ValidatingAdmissionPolicy, admission::ValidatingAdmissionPolicyBinding,
        admission::MutatingWebhookConfiguration, admission::ValidatingWebhookConfiguration,
        extensions::CustomResourceDefinition, registration::APIService,
        apps::Deployment, apps::ReplicaSet,
        apps::DaemonSet, apps::ControllerRevision,
        apps::StatefulSet,
        autoscaling::HorizontalPodAutoscaler, autoscaling_v2::HorizontalPodAutoscaler,
        batch::Job, batch::CronJob,
        certificates::CertificateSigningRequest,
        coordination::Lease,
        discovery::EndpointSlice,
        events::Event,
        flowcontrol::FlowSchema, flowcontrol::PriorityLevelConfiguration,
        networking::IPAddress, networking::ServiceCIDR,
        networking::Ingress, networking::IngressClass, networking::NetworkPolicy,
        node::RuntimeClass,
        rbac::Role, rbac::ClusterRole,
        rbac::RoleBinding, rbac::ClusterRoleBinding,
        resource::DeviceClass, resource::ResourceSlice,
        resource::ResourceClaim, resource::ResourceClaimTemplate,
        storage::StorageClass, storage::VolumeAttachment,
        storage::CSIDriver, storage::CSINode,
        storage::CSIStorageCapacity, storage::VolumeAttributesClass,
        policy::PodDisruptionBudget, scheduling::PriorityClass,
        policy::Eviction, autoscaling::Scale, meta::Status, meta::ListMeta, meta::DeleteOptions,
        authn::SelfSubjectReview, authn::TokenRequest, authn::TokenReview,
        authz::SelfSubjectAccessReview, authz::SelfSubjectRulesReview,
        authz::SubjectAccessReview, authz::LocalSubjectAccessReview,
    );
    let apply_transforms = true;
    let sorted: BTreeMap<_, _> = schemas.take_definitions(apply_transforms).into_iter().collect();
    let lines: Vec<String> = sorted
        .into_iter()
        .map(|(name, schema)| {
            Ok(format!("{}:{}", Value::from(name), serde_json::to_string(&schema)?))
        })
        .collect::<Result<_, serde_json::Error>>()?;
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/openapi/definitions.json");
    fs::create_dir_all(concat!(env!("CARGO_MANIFEST_DIR"), "/../src/openapi"))?;
    fs::write(path, format!("{{\n{}\n}}\n", lines.join(",\n")))
}
