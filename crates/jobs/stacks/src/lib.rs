//! Stacks: Compose projects that the cluster keeps.
//!
//! The crate has four layers: `read`, `plan`, `apply` and `watch`. Each imports only from those
//! before it, and from `shared`. The README says what each of them does.

mod apply;
pub mod databases;
mod plan;
mod read;
mod shared;
mod watch;

pub use apply::account::account_of;
pub use plan::changes::obstacles;
pub use plan::host_needs::pins_in_place;
pub use plan::planner::{Forecast, Planner};
pub use plan::recorded_volumes::forget_missing_volumes;
pub use plan::updates::check_updates;
pub use read::apps::{completed_app, deployed_app};
pub use read::checkout::{Checkout, build_checkout};
pub use read::controls::{NotAdjustable, adjust, inherit_controls};
pub use read::host::{
    DataOptions, FailedBuild, HostServices, ServedRequest, StackHost, StackWrite,
};
pub use read::needs::{ImageNames, advice};
pub use read::one_off;
pub use read::promotion::{Promotion, PromotionError};
pub use read::reader::StackReader;
pub use read::retained_variables::{project_of, read_retained_variables};
pub use read::retention::{check_rollback_builds, read_image_needs};
pub use read::source::development::ignore_development_file;
pub use read::source::generated::Generated;
pub use read::source::{Source, SourceBuilder};
pub use read::source_tree::SourceTree;
pub use read::source_tree::client::ClientTree;
pub use read::store::{patch_status, read_history};
pub use read::version::complete_rollback;
pub use shared::blocking::off_runtime;
pub use shared::passwords::new_password;
pub use watch::follow::build_commit;
pub use watch::follow::fetch::git_request;
pub use watch::image_copies::keep_image_copies;
pub use watch::leader::run;
pub use watch::previews::child::{NewPreview, labels_in_use};
pub use watch::previews::{read_previews, running_parent};
