//! The kinds `Stack` and `StackDeployment` with their validation, the plan of a deployment, and what
//! clients ask managers about projects. Pure.
//!
//! The model has the `Resource` of both kinds, and in `pontoon_model::stack` the names and labels
//! that lower crates need. Keep the dependents of this crate few: it changes often.

mod app;
pub mod catalog;
mod checkout;
mod commit;
mod controls;
mod database;
mod deployment;
pub mod failure;
mod git;
mod images;
mod logins;
mod object;
pub mod plan;
pub mod previews;
mod previous_release;
mod procfile;
mod project;
pub mod requests;
mod retained;
pub mod rollback;
mod servers;
mod stack;
#[cfg(test)]
mod tests;
mod validation;
mod version;

pub use app::{AppSettings, image_repository};
pub use checkout::Checkout;
pub use commit::CommitDetails;
pub use controls::{
    ANNOTATION_ADJUST, Adjustment, LimitOptions, Resize, ScaledLimit, ServiceLimits, ServiceScale,
    StackControls,
};
pub use database::{
    AddedDatabase, AttachedDatabase, COPY_SUFFIX, CopyOrigin, DatabaseConfig, DatabaseCopy,
    DatabaseData, DatabaseStandby, LABEL_ADDED_DATABASE, LABEL_ARCHIVED, LABEL_PITR, PEER_SUFFIX,
    PreviousData, StackDatabase, archived_service,
};
pub use deployment::{
    DataCopy, DataRestore, DeploymentSpec, DeploymentStatus, ServiceRecord, SiteStatuses,
    TakeoverOutcome,
};
pub use git::{GitSource, GitStatus, HostKey};
pub use images::{
    CheckedImage, ImageDetails, ImageRequest, PinnedImage, UPDATES_LIST, UpdateFailure,
    UpdateReport, UpdateSchedule, UpdateStatus,
};
pub use logins::{LoginState, LoginStatus};
pub use object::ObjectWithStatus;
pub use pontoon_database_engines::{DatabaseEngine, DatabaseLogin, Password, PostgresInstance};
pub use previous_release::{AlwaysTrue, COMPOSE_ONLY_PROTOCOL, VersionFormat};
pub use procfile::{AppProcess, AppProcesses};
pub use project::{FileAccess, ProjectVolume, Takeover};
pub use retained::{RETAINED_LIST, RetainedVariables, old_volume};
pub use servers::{ServerRestart, ServerStatus};
pub use stack::{
    POLL_SECONDS_DEFAULT, Stack, StackDeployment, StackSpec, StackStatus, TIMEOUT_SECONDS_DEFAULT,
    VARIABLE_COMMIT, VERSION_BYTES_MAX, deployment_name,
};
pub use version::{DomainTarget, ProjectOrigin, ServiceImage, StackVersion};

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
