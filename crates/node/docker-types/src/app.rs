//! The typed model of a service. Compose files and Docker's API both produce an [`AppService`], and
//! [`crate::spec::render`] turns it into the cluster's objects.
//!
//! Docker's API spells the fields that Swarm lacks as labels. Only `labels` knows that spelling.

mod checks;
mod docker;
pub(crate) mod labels;
mod routes;
mod service;

pub use labels::{
    LABEL_DEPLOYMENT, LABEL_IMAGE, LABEL_SCHEDULE, LABEL_SIDECARS, LABEL_STEP, parse_device,
};
pub use routes::Routes;
pub use service::{AppContainer, AppService, ServiceOptions, StackMarks};
