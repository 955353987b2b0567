//! Options of `preview enable`.

use clap::Args;

use super::values::{host_name, number, time_to_live, variable};

/// The settings that change. The others stay.
#[derive(Args, Default, PartialEq)]
pub struct PreviewChanges {
    /// Turn previews on, and serve them at NAME-SERVICE.DOMAIN
    #[arg(long, value_name = "DOMAIN", value_parser = host_name)]
    pub domain: Option<String>,
    /// Branches that get a preview. Use `*` as a wildcard, or '' for none
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    pub branches: Vec<String>,
    /// Set an environment variable in all previews. `{preview}` is replaced by the preview's name,
    /// as it appears in the domain (repeatable)
    #[arg(long, short, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Pass one of the stack's variables to previews. Anyone who can push a branch can read it
    /// (repeatable)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub inherit: Vec<String>,
    /// Remove a variable set with --env or --inherit (repeatable)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub unset: Vec<String>,
    /// Start each new preview with a copy of the stack's data, and protect it with a password
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub copy_volumes: Option<bool>,
    /// Fetch Git submodules with the stack's token or SSH key. Anyone who can push a branch can
    /// then use these credentials to read other repositories
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub submodules: Option<bool>,
    /// Maximum number of previews [default: 5]
    #[arg(long, value_name = "COUNT", value_parser = number::<u32>)]
    pub limit: Option<u32>,
    /// How long to keep a preview after its last commit or deployment [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub expire_after: Option<u32>,
    /// Idle time before new previews go to sleep. Use 0 to keep them awake [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub sleep_after: Option<u32>,
}
