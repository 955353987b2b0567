//! The node agent: kubelet, kube-proxy and CNI plugin in one. It runs the pods that are assigned to
//! its node, connects them, serves their DNS, and reports their status. Pods keep running while no
//! manager can be reached and while this process restarts.

mod access;
mod agent;
pub mod api;
mod assignments;
mod config;
mod container;
mod docker_root;
mod ended_tasks;
mod files;
mod images;
mod ipam;
mod kept;
mod local;
mod logs;
mod mount_points;
mod node;
mod pod;
mod pod_network;
mod pressure;
mod probe;
mod problems;
mod ready;
mod report;
mod runtime;
mod shared;
mod usage;
mod volume;

pub use access::{AccessError, ExecOptions, InUseError, recorded_layers};
pub use agent::containers::ContainerKey;
pub use agent::pause::PausedPods;
pub use agent::removal::RemovalScope;
pub use agent::{Agent, AgentError};
pub use assignments::{Assignments, ObjectKey, ObjectMap, is_ready, old_and_new};
pub use config::{AgentConfig, lease_file};
pub use container::docker::{container_hostname, docker_container_id};
pub use container::template::TaskPlaceholders;
pub use docker_root::DockerRoot;
pub use ended_tasks::{EndedTaskLog, EndedTasks};
pub use files::{ContainerFiles, FileArchive, FileStat, file_changes, layer_size};
pub use images::ImageSource;
pub use kept::ContainerDirectory;
pub use local::{Bridge, BridgeEndpoint, LocalNetworking, follow_mirror};
pub use logs::{LogOptions, LoggedRun, read_log};
pub use node::facts::{Facts, boot_id};
pub use pod::relay::has_ipv6;
pub use pontoon_container::{
    AttachStdin, AttachedStreams, ContainerError, ContainerInfo, ContainerUsage, ExecExit,
    ExecInput, ExecOutput, ExecSession, ExecSpec, Mount, MountKind, Refusal, Resizer, Rootfs,
    StoppedContainer, User, WindowSize, apparmor,
};
pub use pontoon_discovery::dns::OtherDomain;
pub use pontoon_network::bridges::default_mac;
pub use probe::health::{ContainerHealth, HealthResult, HealthStatus};
pub use report::{NodeEvent, Report, ReportError, Reports};
pub use usage::network::{Interface, Traffic, interfaces};
pub use volume::nfs::HostResolver;
pub use volume::tokens::TokenSource;
