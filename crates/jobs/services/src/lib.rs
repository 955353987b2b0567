//! Swarm's services as typed functions on the cluster's objects: a service is a workload and a
//! Service, and a task is a run of a pod. Docker's API serves them, and stacks deploy through them.
//! `pontoon-api-docker` has the tests of their requests.

mod claim_warnings;
mod claims;
mod create;
mod credentials;
pub mod database_files;
mod deletion;
mod endpoint;
mod find;
pub mod image_access;
pub mod left_data;
pub mod logins;
pub mod mounted;
pub mod networks;
mod plan;
mod port_warnings;
pub mod previous;
mod room;
pub mod tasks;
mod update;
pub mod version;

use std::sync::Arc;

use pontoon_apiserver::{ClientRequest, Objects};
use pontoon_manager::view::View;

pub use create::{already_exists, create};
pub use deletion::{delete, remove};
pub use find::{FoundService, find, is_service, named, workloads, workloads_in};
pub use plan::{UpdateEffect, effect};
pub use port_warnings::host_ports;
pub use update::{ServiceChange, update};

/// The cluster's objects. Reads come from the manager's cache, writes go through `objects`, and so
/// as its user.
#[derive(Clone)]
pub struct ClusterAccess {
    pub objects: Objects,
    pub view: Arc<View>,
}

impl ClusterAccess {
    /// The access by which a request writes a service. Docker's clients never see why a controller
    /// creates no tasks, so a template whose tasks would be refused is refused itself.
    #[must_use]
    pub fn guard(self, admission: &Arc<ClientRequest>) -> Self {
        Self { objects: self.objects.for_client(Arc::clone(admission)), ..self }
    }
}

/// The result of a write.
#[derive(Clone, Debug)]
pub struct WrittenService {
    /// That of the workload.
    pub uid: String,
    /// Whether any object was written.
    pub is_changed: bool,
    pub warnings: Vec<String>,
}
