//! Stacks: Compose projects that the cluster keeps. The README of this crate says how they are
//! built and deployed.

mod deployment;
mod follow;
mod history;
mod keeper;
mod leader;
mod log;
mod site;
mod source;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use pontoon_apiserver::Objects;
use pontoon_builder::Builder;
use pontoon_distribution::changes::ImageNode;
use pontoon_manager::view::View;
use tokio_util::sync::CancellationToken;

pub use follow::{KEY_CA, KEY_PASSWORD, KEY_USERNAME};
pub use history::rollback_target;
pub use keeper::{NAMESPACE, patch_status};
pub use leader::run;
pub use log::BuildLines;
pub use source::{Source, SourceBuilder, SourceTree, build_of, read_dockerfile, repository_prefix};

/// What stacks use of a manager.
pub struct StackHost {
    pub objects: Objects,
    pub view: Arc<View>,
    /// Where users reach this node.
    pub address: IpAddr,
    pub builder: Builder,
    pub docker_socket: PathBuf,
    pub images: Arc<dyn ImageNode>,
    pub stop: CancellationToken,
}
