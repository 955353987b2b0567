//! The node agent, which is the kubelet's part. It runs the pods that are assigned to its node, has
//! `pontoon_agent_network` connect them, and reports their status. Pods keep running while no
//! manager can be reached and while this process restarts.

mod access;
mod agent;
pub mod api;
pub mod aside;
mod config;
mod container;
mod docker_root;
mod ended_tasks;
mod exec_output;
mod files;
mod images;
mod kept;
mod kubelet_files;
mod local;
mod mount_points;
mod node;
mod old_logs;
mod outdated;
mod pod;
mod pressure;
mod probe;
mod ready;
mod runtime;
pub mod self_test;
mod shared;
pub mod start_failure;
mod usage;
mod volume;

pub use access::{AccessError, ExecOptions, InUseError, recorded_layers};
pub use agent::containers::{ContainerAccess, ContainerKey};
pub use agent::local_pods::{Bridges, LocalRuns};
pub use agent::pause::{PausedPods, UsedVolumes};
pub use agent::removal::RemovalScope;
pub use agent::{Agent, AgentError};
pub use config::{AgentConfig, LoggedRun};
pub use container::docker::{container_hostname, docker_container_id};
pub use container::template::TaskPlaceholders;
pub use docker_root::DockerRoot;
pub use ended_tasks::{EndedTaskLog, EndedTasks};
pub use files::{ContainerFiles, FileArchive, FileStat, file_changes, layer_size};
pub use kept::ContainerDirectory;
pub use local::follow_mirror;
pub use node::facts::{Facts, boot_id};
pub use outdated::OutdatedPods;
pub use pontoon_agent_network::relay::has_ipv6;
pub use pontoon_standby::CurrentPairs;
pub use probe::health::{ContainerHealth, HealthResult, HealthStatus};
pub use usage::network::{Interface, Traffic, interfaces};
pub use volume::tokens::TokenSource;
