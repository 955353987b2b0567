//! The settings of backups off the cluster, and what managers record about them.

pub use pontoon_model::backups::*;
pub use pontoon_model::{backup_hooks as hooks, backup_moment as moment};
