//! API types: resources, objects and their metadata, selectors, quantities, defaults, validation,
//! patches, and the tables of `kubectl get`. Pure: no runtime, clock, randomness or I/O.

pub mod account_token;
mod api_enum;
pub mod autoscale_label;
pub mod binds;
pub mod bookkeeping;
pub mod certificate_problem;
pub mod certificate_request;
pub mod completion_indexes;
pub mod conditions;
pub mod copy_schedule;
pub mod cron_schedule;
pub mod csi;
pub mod defaults;
pub mod disruption;
pub mod dns_service;
pub mod docker;
pub mod docker_volumes;
pub mod drain;
mod ephemeral;
pub mod flow_control;
pub mod grant;
pub mod host_networks;
pub mod image_namespace;
pub mod ingress_label;
pub mod ingress_problem;
pub mod ip_families;
mod kinds;
pub mod limit_range;
pub mod load_balancer;
pub mod managed_fields;
pub mod mounted_paths;
pub mod names;
pub mod networks;
pub mod node_images;
pub mod node_paths;
pub mod node_state;
pub mod object;
pub mod one_off;
pub mod patch;
pub mod paths;
pub mod placement_constraint;
pub mod pod_references;
pub mod pod_resources;
pub mod pod_security;
pub mod pod_state;
pub mod pontoon_object;
pub mod postgres_pair;
pub mod printer;
pub mod priority;
mod problem_kinds;
pub mod quantity;
pub mod quota;
pub mod registry_logins;
pub mod rehearsal;
pub mod replicated;
pub mod resource;
pub mod runtime_class;
pub mod selector;
pub mod service_removal;
pub mod settings;
pub mod signal;
pub mod sleep;
pub mod stack;
pub mod stack_entry;
pub mod stack_git;
pub mod stack_volumes;
pub mod status;
pub mod swarm_id;
pub mod task_id;
pub mod task_placeholders;
pub mod task_ports;
pub mod task_record;
pub mod task_runs;
pub mod task_templates;
pub mod text;
pub mod times;
pub mod traefik;
pub mod tunnel;
pub mod unsupported;
pub mod validate;
pub mod version;
pub mod volume_undo;
pub mod volumes;
pub mod waiting_reason;

pub use ephemeral::to_container;

// Our own kinds. Those of Kubernetes have their codecs already.
pontoon_codec::codecs! {
    networks => { OverlayNetwork }
    postgres_pair => { PostgresPair }
    task_record => { TaskRecord }
}
