//! The containers of `docker run`: their records, and what starts, stops, changes and removes them.
//! The containers of other pods on this node can be found, signalled and waited for, too.

mod applied;
mod connections;
mod create;
mod defaults;
mod failures;
mod find;
mod follow;
mod found;
mod join;
mod links;
mod log_attributes;
mod mirror;
mod names;
mod options;
mod pod;
mod ports;
mod record;
mod remove;
mod request;
mod run_state;
mod start;
mod step;
mod stop;
mod table;
mod update;
mod users;
mod wait;

pub use connections::{CONTAINER_MODE, is_default, requested_endpoints};
pub use create::add;
pub use failures::exec_failure;
pub use find::{find, no_such_container, others};
pub use follow::{follow, wait_for_records};
pub use found::{FoundContainer, key_of_run, running_key};
pub use join::{find_for_network, join, leave};
pub use log_attributes::log_attributes;
pub use mirror::MIRROR_ANNOTATIONS;
pub(crate) use mirror::mirror_of;
pub use names::check_name;
pub use options::has_unified_cgroups;
pub use ports::published_ports;
pub use record::{ContainerRecord, DockerRun, RunPhase, RunPod};
pub use remove::{forget, remove};
pub use request::{
    ContainerConfig, ContainerRequest, ContainerResources, HostConfig, LogConfigBody, PortBinding,
    RestartBody, decode,
};
pub use start::{restart, start};
pub(crate) use step::is_step_pod;
pub use step::{StepContainer, StepExit, kill_build_steps};
pub(crate) use stop::stop_for_volume;
pub use stop::{access_error, kill, set_paused, signal_number, stop};
pub use table::{ContainerTable, DockerContainer};
pub use update::{rename, update};
pub(crate) use users::volumes_of;
pub use users::{ANONYMOUS, ContainerVolumes, check_pods_known, container_volumes};
pub use wait::{WaitCondition, watch_exit};
