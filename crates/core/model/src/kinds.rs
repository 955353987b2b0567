//! The built-in resource kinds, one per file.

// To add a kind:
//
// 1. Create `crates/core/model/src/kinds/NAME.rs` and define a `Resource`
// (`crates/core/model/src/resource.rs`). You only need to set the fields that differ from the
// defaults.
//
//     //! Leases.
//
//     /// The resource `leases`.
//     pub const LEASES: &Resource = &RESOURCE;
//
//     static RESOURCE: Resource = Resource {
//         role_access: RoleAccess::Edit,
//         printer: Printer {
//             columns: &[NAME, string("Holder", "Who holds the lease."), AGE],
//             cells: |lease, now| {
//                 vec![name(lease), text(lease, "/spec/holderIdentity").into(), age(lease, now)]
//             },
//             row_conditions: |_| None,
//         },
//         strategy: typed::<Lease>(),
//         ..resource!("coordination.k8s.io", "v1", "Lease", "lease", "leases")
//     };
//
//     impl Typed for Lease {
//         const RESOURCE: &'static Resource = LEASES;
//
//         fn validate(&self, errors: &mut ErrorList) { … }
//     }
//
// 2. Add it to the list of kinds (`crates/core/model/src/kinds.rs`). Register the type with the
// Kubernetes codecs (`crates/core/codec/src/kubernetes.rs`), or in the model
// (`crates/core/model/src/lib.rs`) if it's specific to Pontoon. A large type that changes often
// gets a crate of its own, like the stack kinds (`crates/core/stack-types/src/lib.rs`). Its
// `Resource` stays in the model with a `LinkedStrategy`
// (`crates/core/model/src/resource/linked.rs`), and its crate supplies the validation at link time
// with `inventory::submit!(LinkedType::of::<Type>())`. A program or test that doesn't link that
// crate rejects every object of the kind. `cargo fmt` skips modules declared by macros, so run
// `rustfmt --edition 2024 crates/core/model/src/kinds/*.rs`.
// 3. Add tests to the case files (`crates/core/model/testdata`), and an example to the metadata
// test (`crates/app/pontoon/tests/it/cluster/kubectl/metadata.yaml`).
// 4. Add the documentation and schema. Tests fail if these are missing:
// - List the kind in the Kubernetes reference. When it first ships, add it to the released kinds
//   (`crates/api/kube/testdata/kinds.json`).
// - For a Kubernetes kind, add the type to the schema generator (`crates/api/kube/schema`), and
//   copy the field numbers (`crates/api/kube/src/content/field_numbers.txt`) from its
//   `generated.proto`.
// - For a `pontoon.io` kind, add a schema (`crates/api/kube/src/openapi/own_kinds.json`) for
//   `kubectl explain`.
//
// You get API paths, discovery, storage, watches, patches, tables, quotas, garbage collection and
// namespace deletion automatically.
//
// Set `role_access` to give the default roles access, or only administrators will be able to use
// the kind. If you need cluster state, for example to allocate an address or look up another
// object, declare an `Admission` for `apiserver` to run.
//
// CustomResourceDefinitions need no code, because managers create their `Resource`s at runtime. In
// a test without controllers, create the definition and call `Objects::establish`.

use crate::resource::Resource;

/// Declares the module of each kind, exports its resource, and lists them in [`ALL`]. `cargo fmt`
/// does not see these modules; `cargo xtask lint` checks their format.
macro_rules! kinds {
    ($($file:ident::$resource:ident,)*) => {
        $(mod $file;)*
        $(pub use $file::$resource;)*

        /// The built-in resources, in the order of `kubectl api-resources`.
        pub const ALL: &[&Resource] = &[$($resource),*];
    };
}

kinds! {
    config_map::CONFIG_MAPS,
    endpoints::ENDPOINTS,
    event::EVENTS,
    limit_range::LIMIT_RANGES,
    namespace::NAMESPACES,
    node::NODES,
    persistent_volume_claim::PERSISTENT_VOLUME_CLAIMS,
    persistent_volume::PERSISTENT_VOLUMES,
    pod::PODS,
    pod_template::POD_TEMPLATES,
    replication_controller::REPLICATION_CONTROLLERS,
    resource_quota::RESOURCE_QUOTAS,
    secret::SECRETS,
    service_account::SERVICE_ACCOUNTS,
    service::SERVICES,
    mutating_admission_policy::MUTATING_ADMISSION_POLICIES,
    mutating_admission_policy_binding::MUTATING_ADMISSION_POLICY_BINDINGS,
    mutating_webhook_configuration::MUTATING_WEBHOOK_CONFIGURATIONS,
    validating_admission_policy::VALIDATING_ADMISSION_POLICIES,
    validating_admission_policy_binding::VALIDATING_ADMISSION_POLICY_BINDINGS,
    validating_webhook_configuration::VALIDATING_WEBHOOK_CONFIGURATIONS,
    custom_resource_definition::CUSTOM_RESOURCE_DEFINITIONS,
    api_service::API_SERVICES,
    controller_revision::CONTROLLER_REVISIONS,
    daemon_set::DAEMON_SETS,
    deployment::DEPLOYMENTS,
    replica_set::REPLICA_SETS,
    stateful_set::STATEFUL_SETS,
    horizontal_pod_autoscaler::AUTOSCALERS,
    horizontal_pod_autoscaler_v1::AUTOSCALERS_V1,
    cron_job::CRON_JOBS,
    job::JOBS,
    certificate_signing_request::CERTIFICATE_SIGNING_REQUESTS,
    lease::LEASES,
    endpoint_slice::ENDPOINT_SLICES,
    event_v1::EVENTS_V1,
    flow_schema::FLOW_SCHEMAS,
    priority_level_configuration::PRIORITY_LEVEL_CONFIGURATIONS,
    ingress_class::INGRESS_CLASSES,
    ingress::INGRESSES,
    ip_address::IP_ADDRESSES,
    network_policy::NETWORK_POLICIES,
    service_cidr::SERVICE_CIDRS,
    runtime_class::RUNTIME_CLASSES,
    pod_disruption_budget::POD_DISRUPTION_BUDGETS,
    network::NETWORKS,
    postgres_pair::POSTGRES_PAIRS,
    stack_deployment::STACK_DEPLOYMENTS,
    stack::STACKS,
    task_record::TASK_RECORDS,
    cluster_role_binding::CLUSTER_ROLE_BINDINGS,
    cluster_role::CLUSTER_ROLES,
    role_binding::ROLE_BINDINGS,
    role::ROLES,
    device_class::DEVICE_CLASSES,
    resource_claim::RESOURCE_CLAIMS,
    resource_claim_template::RESOURCE_CLAIM_TEMPLATES,
    resource_slice::RESOURCE_SLICES,
    priority_class::PRIORITY_CLASSES,
    csi_driver::CSI_DRIVERS,
    csi_node::CSI_NODES,
    csi_storage_capacity::CSI_STORAGE_CAPACITIES,
    storage_class::STORAGE_CLASSES,
    volume_attachment::VOLUME_ATTACHMENTS,
    volume_attributes_class::VOLUME_ATTRIBUTES_CLASSES,
}
