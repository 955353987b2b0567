//! How a kept stack uses its env files.

use std::collections::BTreeSet;

/// How a project uses one env file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EnvFileUse {
    /// Whether `${NAME}` gets values from it.
    pub is_interpolated: bool,
    pub is_raw: bool,
    /// If services list it in `env_file`: the names that all of them set in `environment`.
    pub shadowed: Option<BTreeSet<String>>,
}
