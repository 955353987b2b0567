//! Stacks: Compose projects that the cluster keeps. The README of this crate says how they are
//! built and deployed.

mod account;
mod apps;
mod blocking;
mod checkout;
mod controls;
mod data_rollback;
pub mod databases;
mod deferred;
mod dependents;
mod deployment;
mod drift;
mod follow;
mod history;
mod hosts;
mod image_copies;
mod images;
mod isolation;
mod leader;
mod log;
mod needs;
mod network_owners;
pub mod one_off;
mod passwords;
mod plan;
mod planner;
mod previews;
mod promotion;
mod reader;
mod reconciler;
mod retention;
mod rollout;
mod site;
mod sleep;
mod source;
mod source_tree;
mod store;
mod strays;
mod takeover;
mod updates;
mod uploads;
mod version;
mod volumes;

use pontoon_build_wire::{BuildGuest, BuildSummary};
use pontoon_http::BoxedStream;
use pontoon_image::Keychain;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_apiserver::Objects;
use pontoon_distribution::changes::ImageNode;
use pontoon_manager::view::View;
use pontoon_model::stack::StackName;
use pontoon_services::tasks::Task;
use pontoon_volumes::VolumeCoordinator;
use tokio_util::sync::CancellationToken;

pub use account::{StackWrite, account_of};
pub use apps::{completed_app, deployed_app};
pub use blocking::off_runtime;
pub use checkout::{Checkout, build_checkout};
pub use controls::{NotAdjustable, adjust, inherit_controls};
pub use follow::{build_commit, git_request};
pub use hosts::pins_in_place;
pub use image_copies::keep_image_copies;
pub use leader::run;
pub use needs::{ImageNames, advice};
pub use passwords::new_password;
pub use plan::obstacles;
pub use planner::{Forecast, Planner};
pub use previews::{NewPreview, labels_in_use, read_previews, running_parent};
pub use promotion::{Promotion, PromotionError};
pub use reader::StackReader;
pub use retention::{check_rollback_builds, read_image_needs};
pub use site::ServedRequest;
pub use source::{Generated, Source, SourceBuilder, ignore_development_file};
pub use source_tree::{ClientTree, SourceTree};
pub use store::{patch_status, read_history};
pub use updates::check_updates;
pub use uploads::DataOptions;
pub use version::complete_rollback;

/// What stacks use of a manager.
pub struct StackHost {
    pub objects: Objects,
    pub view: Arc<View>,
    pub reader: StackReader,
    /// The name of this node.
    pub node: String,
    /// Where users reach this node.
    pub address: IpAddr,
    pub images: Arc<dyn ImageNode>,
    pub volumes: VolumeCoordinator,
    pub services: Box<dyn HostServices>,
    pub stop: CancellationToken,
}

/// A build that has failed. Its client has the message.
#[derive(Debug)]
pub struct FailedBuild {
    /// If a registry is busy or down: the least wait before another attempt.
    pub retry_in: Option<Duration>,
}

/// What stacks use of the agent, and of the planes above them.
pub trait HostServices: Send + Sync {
    /// Runs this node's builder for the client on `stream`, with these registry credentials.
    fn serve_build(
        &self,
        stream: BoxedStream,
        guest: BuildGuest,
        logins: Keychain,
    ) -> BoxFuture<'static, Result<BuildSummary, FailedBuild>>;

    /// The end of a task's output, up to this number of lines.
    fn last_output<'a>(&'a self, task: &'a Task, count: u32) -> BoxFuture<'a, Vec<u8>>;

    /// The newest requests to a stack's sites in a period, from the nodes that keep an access log.
    fn requests<'a>(
        &'a self,
        stack: &'a StackName,
        since: Timestamp,
        until: Option<Timestamp>,
    ) -> BoxFuture<'a, Vec<ServedRequest>>;

    /// Adds a write to the audit log.
    fn audit(&self, write: &StackWrite<'_>);
}
