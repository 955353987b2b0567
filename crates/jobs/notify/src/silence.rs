//! A time in which channels are not told of some problems.

use jiff::Timestamp;
pub use pontoon_admin_types::services::alerts::Silence;
use pontoon_index::problem::Subject;

/// Whether a silence applies to this subject now.
#[must_use]
pub fn covers(silence: &Silence, subject: &Subject, now: Timestamp) -> bool {
    now < silence.until
        && silence.namespace.as_ref().is_none_or(|namespace| *namespace == subject.namespace)
        && silence.name.as_ref().is_none_or(|name| subject.is_called(name))
}
