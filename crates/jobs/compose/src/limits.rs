//! How much a project may have if a manager reads it. Anybody who can push to a followed branch
//! decides what that is.

use crate::error::ComposeResult;
use crate::fields::ComposeField;
use crate::files::FileLoader;

pub(crate) const SERVICES: Limit = Limit { most: 500, what: "services in a project" };
pub(crate) const OBJECTS: Limit = Limit { most: 1_000, what: "entries in this section" };
pub(crate) const MOUNTS: Limit = Limit { most: 250, what: "entries in this list" };
pub(crate) const PORTS: Limit = Limit { most: 5_000, what: "published ports in a project" };
pub(crate) const HOOKS: Limit = Limit { most: 20, what: "commands in this list" };
pub(crate) const WORDS: Limit = Limit { most: 1_000, what: "words in a command" };

#[derive(Clone, Copy)]
pub(crate) struct Limit {
    most: usize,
    what: &'static str,
}

impl Limit {
    /// # Errors
    /// If the count is above the limit.
    pub(crate) fn check(
        self,
        loader: &FileLoader<'_>,
        field: &ComposeField<'_>,
        count: usize,
    ) -> ComposeResult<()> {
        let Self { most, what } = self;
        match count > most && (loader.kept.is_some() || loader.is_pasted) {
            true => Err(field.error(format!("the cluster allows at most {most} {what}"))),
            false => Ok(()),
        }
    }
}
