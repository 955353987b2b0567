//! The controllers: reconcilers that read a [`Cache`] and a time, and return a [`Plan`]. They are
//! pure, without runtime, clock, randomness or I/O, so that a simulator runs the same code as a
//! cluster.
//!
//! Reconcilers are level-triggered: they see the state and no events, may run at any time and any
//! number of times, and plan nothing once their plan is carried out.

// To add a controller:
//
// 1. Create `crates/control/controllers/src/NAME.rs` with `reconcile(now, key, &Cache) -> Plan` and
// `keys(&CacheChange, &Cache) -> Vec<Key>`. Base the plan on the current state rather than on
// events, and make it idempotent.
// 2. Add the controller to `ALL` (`crates/control/controllers/src/lib.rs`).
// 3. Add test cases (`crates/control/controllers/cases`), and cover it in the convergence tests
// (`crates/control/controllers/src/convergence`).
//
// You don't need to change the controller runtime.

mod account_secrets;
mod api_service;
mod attachments;
mod auto_remove;
pub mod autoscaler;
mod availability;
mod claim;
mod cluster_role_aggregation;
mod constraint_enforcer;
mod cron_job;
mod daemon_set;
mod definition_cleanup;
mod definition_names;
mod deployment;
mod disruption;
mod dns_service;
mod edit;
mod endpoint_slice_mirroring;
mod endpoint_slices;
mod endpoints;
mod entry_points;
pub mod existing_sites;
mod external_addresses;
mod failover;
pub mod fencing;
mod garbage;
pub mod gateway_routes;
mod gateway_status;
mod generated_name;
pub mod ingress;
mod isolation;
mod job;
mod label_autoscalers;
pub mod label_routes;
pub mod load_balancer;
mod namespace;
mod network_protection;
mod network_slices;
mod node_ipam;
mod node_lifecycle;
mod outages;
pub mod pairs;
pub mod placement;
mod plan;
mod pod_garbage;
mod pod_template;
pub mod rebalancing;
mod replica_set;
pub mod replication;
mod replication_controller;
mod resource_quota;
mod restart_on_change;
mod revisions;
mod rollback;
mod root_ca;
mod service_account;
pub mod service_backends;
mod slice_writer;
mod slots;
mod stack_replicas;
mod stateful_set;
mod swarm_update;
mod taint_eviction;
mod task_history;
pub mod traefik_routes;
pub mod volumes;

use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::resource::{self, Resource};

pub use edit::object_reference;
pub use plan::{
    Absent, EventType, MAX_BATCH, ObjectPatch, PatchedPart, Plan, PlanAction, Propagation,
};
pub use replica_set::failure::report_replica_failure;

const NODE_LIFECYCLE: &str = "node-lifecycle-controller";
const POSTGRES_PAIR: &str = "postgrespair-controller";
const REPLICA_SET: &str = "replicaset-controller";

/// A controller.
#[derive(Clone, Copy, Debug)]
pub struct Controller {
    /// The name of the work queue and the source of events, such as `replicaset-controller`.
    pub name: &'static str,
    /// The resources whose changes are passed to `keys`; an empty list means all. A change of a
    /// node's liveness counts as a change of the node.
    pub watches: &'static [&'static Resource],
    /// The keys to reconcile after a change. They name the objects that the controller writes, not
    /// always the changed one: a changed pod has the key of its ReplicaSet.
    pub keys: fn(&CacheChange, &Cache) -> Vec<Key>,
    /// Plans what one of these objects needs at this time.
    pub reconcile: fn(Timestamp, &Key, &Cache) -> Plan,
}

impl Controller {
    /// Whether changes of the resource are passed to `keys`.
    pub fn watches(&self, resource: &'static Resource) -> bool {
        self.watches.is_empty() || self.watches.contains(&resource)
    }

    /// Whether failover waits for this controller's writes. It should then work on many keys at
    /// once, so that the writes share commits. The controllers that follow, such as those of
    /// endpoints, should not: while a key waits, its changes add up to one write.
    #[must_use]
    pub fn drives_failover(&self) -> bool {
        [NODE_LIFECYCLE, POSTGRES_PAIR, REPLICA_SET].contains(&self.name)
    }
}

/// All controllers.
pub const ALL: &[Controller] = &[
    Controller {
        name: "deployment-controller",
        watches: &[resource::DEPLOYMENTS, resource::REPLICA_SETS, resource::PODS, resource::NODES],
        keys: deployment::keys,
        reconcile: deployment::reconcile,
    },
    Controller {
        name: REPLICA_SET,
        watches: &[
            resource::REPLICA_SETS,
            resource::PODS,
            resource::NODES,
            resource::NAMESPACES,
            resource::DEPLOYMENTS,
        ],
        keys: replica_set::keys,
        reconcile: replica_set::reconcile,
    },
    Controller {
        name: "daemonset-controller",
        watches: &[
            resource::DAEMON_SETS,
            resource::CONTROLLER_REVISIONS,
            resource::PODS,
            resource::NODES,
        ],
        keys: daemon_set::keys,
        reconcile: daemon_set::reconcile,
    },
    Controller {
        name: "statefulset-controller",
        watches: &[
            resource::STATEFUL_SETS,
            resource::CONTROLLER_REVISIONS,
            resource::PODS,
            resource::PERSISTENT_VOLUME_CLAIMS,
        ],
        keys: stateful_set::keys,
        reconcile: stateful_set::reconcile,
    },
    Controller {
        name: "replicationcontroller-controller",
        watches: &[
            resource::REPLICATION_CONTROLLERS,
            resource::PODS,
            resource::NODES,
            resource::NAMESPACES,
        ],
        keys: replication_controller::keys,
        reconcile: replication_controller::reconcile,
    },
    Controller {
        name: "job-controller",
        watches: &[resource::JOBS, resource::PODS],
        keys: job::keys,
        reconcile: job::reconcile,
    },
    Controller {
        name: "cronjob-controller",
        watches: &[resource::CRON_JOBS, resource::JOBS, resource::NAMESPACES],
        keys: cron_job::keys,
        reconcile: cron_job::reconcile,
    },
    Controller {
        name: "restart-on-change-controller",
        watches: &[
            resource::DEPLOYMENTS,
            resource::STATEFUL_SETS,
            resource::DAEMON_SETS,
            resource::CONFIG_MAPS,
            resource::SECRETS,
        ],
        keys: restart_on_change::keys,
        reconcile: restart_on_change::reconcile,
    },
    Controller {
        name: "label-routes-controller",
        watches: &[
            resource::DEPLOYMENTS,
            resource::STATEFUL_SETS,
            resource::DAEMON_SETS,
            resource::SERVICES,
            resource::INGRESSES,
            resource::NAMESPACES,
            resource::SECRETS,
        ],
        keys: label_routes::keys,
        reconcile: label_routes::reconcile,
    },
    Controller {
        name: "traefik-routes-controller",
        // Traefik's kinds are custom ones.
        watches: &[],
        keys: traefik_routes::keys,
        reconcile: traefik_routes::reconcile,
    },
    Controller {
        name: "label-autoscalers-controller",
        watches: &[resource::DEPLOYMENTS, resource::STATEFUL_SETS, resource::AUTOSCALERS],
        keys: label_autoscalers::keys,
        reconcile: label_autoscalers::reconcile,
    },
    Controller {
        name: "endpoint-controller",
        watches: &[
            resource::SERVICES,
            resource::PODS,
            resource::NODES,
            resource::ENDPOINTS,
            resource::POSTGRES_PAIRS,
        ],
        keys: endpoints::keys,
        reconcile: endpoints::reconcile,
    },
    Controller {
        name: "endpointslice-controller",
        watches: &[
            resource::SERVICES,
            resource::PODS,
            resource::NODES,
            resource::ENDPOINT_SLICES,
            resource::DEPLOYMENTS,
            resource::POSTGRES_PAIRS,
        ],
        keys: endpoint_slices::keys,
        reconcile: endpoint_slices::reconcile,
    },
    Controller {
        name: "endpointslice-mirroring-controller",
        watches: &[resource::SERVICES, resource::ENDPOINTS, resource::ENDPOINT_SLICES],
        keys: endpoint_slice_mirroring::keys,
        reconcile: endpoint_slice_mirroring::reconcile,
    },
    Controller {
        name: "load-balancer-controller",
        // The custom kinds of Gateway API may need the same ports.
        watches: &[],
        keys: load_balancer::keys,
        reconcile: load_balancer::reconcile,
    },
    Controller {
        name: "ingress-controller",
        // The custom kinds of Gateway API may own their hosts.
        watches: &[],
        keys: ingress::keys,
        reconcile: ingress::reconcile,
    },
    Controller {
        name: "gateway-controller",
        watches: &[],
        keys: gateway_status::keys,
        reconcile: gateway_status::reconcile,
    },
    Controller {
        name: "network-controller",
        watches: &[resource::NETWORKS, resource::PODS, resource::NODES, resource::ENDPOINT_SLICES],
        keys: network_slices::keys,
        reconcile: network_slices::reconcile,
    },
    Controller {
        name: "network-protection-controller",
        watches: &[resource::NETWORKS, resource::PODS, resource::SERVICES],
        keys: network_protection::keys,
        reconcile: network_protection::reconcile,
    },
    Controller {
        name: "kubernetes-service-controller",
        watches: &[resource::NODES, resource::SERVICES, resource::ENDPOINTS],
        keys: api_service::keys,
        reconcile: api_service::reconcile,
    },
    Controller {
        name: "dns-service-controller",
        watches: &[resource::NAMESPACES, resource::SERVICES],
        keys: dns_service::keys,
        reconcile: dns_service::reconcile,
    },
    Controller {
        name: "namespace-controller",
        watches: &[],
        keys: namespace::keys,
        reconcile: namespace::reconcile,
    },
    Controller {
        name: "garbage-collector",
        watches: &[],
        keys: garbage::keys,
        reconcile: garbage::reconcile,
    },
    Controller {
        name: "crd-naming-controller",
        watches: &[resource::CUSTOM_RESOURCE_DEFINITIONS],
        keys: definition_names::keys,
        reconcile: definition_names::reconcile,
    },
    Controller {
        name: "crd-finalizer",
        watches: &[],
        keys: definition_cleanup::keys,
        reconcile: definition_cleanup::reconcile,
    },
    Controller {
        name: NODE_LIFECYCLE,
        watches: &[resource::NODES, resource::PODS, resource::NAMESPACES],
        keys: node_lifecycle::keys,
        reconcile: node_lifecycle::reconcile,
    },
    Controller {
        name: "taint-eviction-controller",
        watches: &[
            resource::NODES,
            resource::PODS,
            resource::NAMESPACES,
            resource::DEPLOYMENTS,
            resource::JOBS,
        ],
        keys: taint_eviction::keys,
        reconcile: taint_eviction::reconcile,
    },
    Controller {
        name: "constraint-enforcer",
        watches: &[resource::NODES, resource::PODS],
        keys: constraint_enforcer::keys,
        reconcile: constraint_enforcer::reconcile,
    },
    Controller {
        name: "pod-garbage-collector",
        watches: &[
            resource::NODES,
            resource::PODS,
            resource::NAMESPACES,
            resource::DEPLOYMENTS,
            resource::JOBS,
        ],
        keys: pod_garbage::keys,
        reconcile: pod_garbage::reconcile,
    },
    Controller {
        name: "task-history-controller",
        watches: &[
            resource::PODS,
            resource::TASK_RECORDS,
            resource::REPLICA_SETS,
            resource::JOBS,
            resource::NODES,
        ],
        keys: task_history::keys,
        reconcile: task_history::reconcile,
    },
    Controller {
        name: "auto-remove-controller",
        watches: &[resource::PODS],
        keys: auto_remove::keys,
        reconcile: auto_remove::reconcile,
    },
    Controller {
        name: "stack-replica-controller",
        watches: &[resource::PODS, resource::STACKS],
        keys: stack_replicas::keys,
        reconcile: stack_replicas::reconcile,
    },
    Controller {
        name: "disruption-controller",
        // Any workload can have pods with a budget.
        watches: &[],
        keys: disruption::keys,
        reconcile: disruption::reconcile,
    },
    Controller {
        name: "resourcequota-controller",
        watches: &[resource::RESOURCE_QUOTAS],
        keys: resource_quota::keys,
        reconcile: resource_quota::reconcile,
    },
    Controller {
        name: "node-ipam-controller",
        watches: &[resource::NODES, resource::NAMESPACES],
        keys: node_ipam::keys,
        reconcile: node_ipam::reconcile,
    },
    Controller {
        name: "clusterrole-aggregation-controller",
        watches: &[resource::CLUSTER_ROLES],
        keys: cluster_role_aggregation::keys,
        reconcile: cluster_role_aggregation::reconcile,
    },
    Controller {
        name: "service-account-controller",
        watches: &[resource::NAMESPACES, resource::SERVICE_ACCOUNTS],
        keys: service_account::keys,
        reconcile: service_account::reconcile,
    },
    Controller {
        name: "root-ca-certificate-publisher",
        watches: &[resource::NAMESPACES, resource::CONFIG_MAPS],
        keys: root_ca::keys,
        reconcile: root_ca::reconcile,
    },
    Controller {
        name: "tokens-controller",
        watches: &[resource::SECRETS, resource::SERVICE_ACCOUNTS],
        keys: account_secrets::keys,
        reconcile: account_secrets::reconcile,
    },
    Controller {
        name: "persistentvolume-controller",
        watches: &[
            resource::PERSISTENT_VOLUME_CLAIMS,
            resource::PERSISTENT_VOLUMES,
            resource::STORAGE_CLASSES,
            resource::NODES,
        ],
        keys: volumes::keys,
        reconcile: volumes::reconcile,
    },
    Controller {
        name: "volume-replication-controller",
        watches: &[
            resource::PERSISTENT_VOLUMES,
            resource::PERSISTENT_VOLUME_CLAIMS,
            resource::NODES,
            resource::PODS,
        ],
        keys: replication::keys,
        reconcile: replication::reconcile,
    },
    Controller {
        name: POSTGRES_PAIR,
        watches: &[resource::POSTGRES_PAIRS, resource::NODES, resource::PODS],
        keys: pairs::keys,
        reconcile: pairs::reconcile,
    },
    Controller {
        name: "attachdetach-controller",
        watches: &[
            resource::PODS,
            resource::NODES,
            resource::PERSISTENT_VOLUME_CLAIMS,
            resource::PERSISTENT_VOLUMES,
            resource::VOLUME_ATTACHMENTS,
            resource::CSI_DRIVERS,
        ],
        keys: attachments::keys,
        reconcile: attachments::reconcile,
    },
    Controller {
        name: "volumeattributesclass-protection-controller",
        watches: &[
            resource::VOLUME_ATTRIBUTES_CLASSES,
            resource::PERSISTENT_VOLUME_CLAIMS,
            resource::PERSISTENT_VOLUMES,
        ],
        keys: volumes::protection::attributes_keys,
        reconcile: volumes::protection::reconcile_attributes,
    },
    Controller {
        name: "ephemeral-volume-controller",
        watches: &[resource::PODS, resource::PERSISTENT_VOLUME_CLAIMS],
        keys: volumes::ephemeral::keys,
        reconcile: volumes::ephemeral::reconcile,
    },
    Controller {
        name: "pvc-protection-controller",
        watches: &[resource::PERSISTENT_VOLUME_CLAIMS, resource::PODS],
        keys: volumes::protection::claim_keys,
        reconcile: volumes::protection::reconcile_claim,
    },
    Controller {
        name: "pv-protection-controller",
        watches: &[resource::PERSISTENT_VOLUMES],
        keys: volumes::protection::volume_keys,
        reconcile: volumes::protection::reconcile_volume,
    },
];

#[cfg(test)]
mod cases;
#[cfg(test)]
mod convergence;
#[cfg(test)]
mod simulator;
