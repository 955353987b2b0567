//! Stacks: Compose projects that the cluster keeps. The README of this crate says how they are
//! built and deployed.

mod account;
mod deployment;
mod drift;
mod follow;
mod history;
mod images;
mod keeper;
mod leader;
mod log;
mod needs;
mod plan;
mod preview;
mod reader;
mod rollout;
mod site;
mod source;
mod strays;
mod version;
mod volumes;

use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_apiserver::Objects;
use pontoon_builder::Builder;
use pontoon_distribution::changes::ImageNode;
use pontoon_manager::view::View;
use pontoon_services::tasks::Task;
use pontoon_volumes::VolumeCoordinator;
use tokio_util::sync::CancellationToken;

pub use account::StackWrite;
pub use follow::{
    KEY_CA, KEY_KNOWN_HOSTS, KEY_PASSWORD, KEY_SSH_KEY, KEY_USERNAME, build_commit, git_request,
};
pub use history::{has_only_lasting_changes, rollback_target};
pub use keeper::{patch_status, read_history};
pub use leader::run;
pub use log::BuildLines;
pub use needs::{ImageNames, advice};
pub use plan::{obstacles, refusal};
pub use preview::Preview;
pub use reader::StackReader;
pub use source::{Source, SourceBuilder, SourceTree, build_of, read_dockerfile};
pub use version::{complete_rollback, drop_descriptions};

/// What stacks use of a manager.
pub struct StackHost {
    pub objects: Objects,
    pub view: Arc<View>,
    pub reader: StackReader,
    /// Where users reach this node.
    pub address: IpAddr,
    pub builder: Builder,
    pub images: Arc<dyn ImageNode>,
    pub volumes: VolumeCoordinator,
    pub services: Box<dyn HostServices>,
    pub stop: CancellationToken,
}

/// What stacks use of the planes above them.
pub trait HostServices: Send + Sync {
    /// The end of a task's output, up to this number of lines.
    fn last_output<'a>(&'a self, task: &'a Task, count: u32) -> BoxFuture<'a, Vec<u8>>;

    /// Adds a write to the audit log.
    fn audit(&self, write: &StackWrite<'_>);
}
