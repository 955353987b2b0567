//! How the files of a stack's version are read.

use std::collections::BTreeSet;
use std::path::PathBuf;

use pontoon_stack_types::StackVersion;

/// Where an app has the values of environment variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VariableValues {
    /// Apart from the specifications, for Secrets. Only such an app is deployed.
    InSecrets,
    /// In the specifications, for code that inspects them.
    Revealed,
}

/// A relative path that stays a read-only copy, although a new mount of it would be a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeptCopy {
    /// From the directory of the first Compose file.
    pub path: PathBuf,
    /// Whether the mount has `rw`. Adding or removing that option turns the copy into a volume.
    pub has_rw: bool,
}

/// Which relative paths stay copies.
pub(crate) enum KeptCopies {
    /// In a stored version: those for which it has the files, and no volume.
    Stored,
    /// In a project's directory: those of the earlier version.
    Inherited(BTreeSet<KeptCopy>),
}

pub(crate) struct Reading {
    pub values: VariableValues,
    /// See [`crate::App::has_swarm_form`].
    pub has_swarm_form: bool,
    pub copies: KeptCopies,
}

impl Reading {
    pub(crate) fn of_version(version: &StackVersion, values: VariableValues) -> Self {
        Self { values, has_swarm_form: version.format.is_swarm(), copies: KeptCopies::Stored }
    }

    /// For the files from which a new version is made.
    pub(crate) fn of_project(copies: BTreeSet<KeptCopy>) -> Self {
        Self {
            values: VariableValues::Revealed,
            has_swarm_form: false,
            copies: KeptCopies::Inherited(copies),
        }
    }
}
