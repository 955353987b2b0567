//! What `pontoon db` uses of each layer.

pub use crate::apply::databases::change::{ControlsEdit, DatabaseChange};
pub use crate::apply::databases::commands::new_added;
pub use crate::apply::databases::copies::delete_volume;
pub use crate::plan::database_rollback::keep_passwords;
pub use crate::plan::images::registry::first_available;
pub use crate::read::databases::DatabaseError;
pub use crate::read::databases::retained::read as read_retained;
pub use crate::read::databases::state::{StackDatabases, check_removal, read};
pub use crate::read::needs::attachments::{attachment_grant, attachment_grants};
