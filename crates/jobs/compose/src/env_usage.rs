//! How a kept stack uses its env files.

use std::collections::BTreeSet;

use pontoon_stack_types::StackVersion;

/// What the stack's variables do to an existing `.env` in `env_file`. A version keeps the rule that
/// it was made with, so that upgrading the cluster changes no service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnvFileRule {
    FileOnly,
    /// They replace the values of the variables that the file sets.
    Override,
    /// They also add the variables that neither this file nor an earlier one sets.
    Extend,
}

impl EnvFileRule {
    pub(crate) fn of(version: &StackVersion) -> Self {
        match (version.extends_env_file, &version.origin) {
            (true, _) => Self::Extend,
            (false, Some(_)) => Self::Override,
            (false, None) => Self::FileOnly,
        }
    }
}

/// How a project uses one env file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EnvFileUse {
    /// Whether `${NAME}` gets values from it.
    pub is_interpolated: bool,
    pub is_raw: bool,
    /// If services list it in `env_file`: the names that all of them set in `environment`.
    pub shadowed: Option<BTreeSet<String>>,
}
