//! API types: resources, objects and their metadata, selectors, quantities, defaults, validation,
//! patches, and the tables of `kubectl get`. Pure: no runtime, clock, randomness or I/O.

pub mod account_token;
pub mod autoscale_label;
pub mod certificate_request;
pub mod completion_indexes;
pub mod cron_schedule;
pub mod defaults;
pub mod disruption;
pub mod docker;
mod ephemeral;
pub mod flow_control;
pub mod ingress_label;
mod kinds;
pub mod limit_range;
pub mod load_balancer;
pub mod managed_fields;
pub mod names;
pub mod networks;
pub mod object;
pub mod patch;
pub mod placement_constraint;
pub mod pod_references;
pub mod pod_resources;
pub mod pod_security;
pub mod pontoon_object;
pub mod printer;
pub mod priority;
pub mod quantity;
pub mod quota;
pub mod resource;
pub mod runtime_class;
pub mod selector;
pub mod settings;
pub mod signal;
pub mod status;
pub mod swarm_id;
pub mod task_id;
pub mod task_placeholders;
pub mod task_record;
pub mod task_runs;
pub mod text;
pub mod unsupported;
pub mod validate;
pub mod version;
pub mod volumes;

pub use ephemeral::to_container;
