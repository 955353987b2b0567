//! Options of `stack previews`.

use clap::Args;

use super::values::{host_name, number, time_to_live, variable};

#[derive(Args)]
pub struct PreviewsOptions {
    /// The stack
    pub stack: String,
    #[command(flatten)]
    pub changes: PreviewChanges,
    /// Turn previews off, and erase all of them with their volumes
    #[arg(long, conflicts_with = "PreviewChanges")]
    pub off: bool,
}

/// The settings that change. The others stay.
#[derive(Args, Default, PartialEq)]
pub struct PreviewChanges {
    /// Turn previews on, with sites at NAME-SERVICE.DOMAIN
    #[arg(long, value_name = "DOMAIN", value_parser = host_name)]
    pub domain: Option<String>,
    /// The branches that get a preview, with `*` for any text; '' for none
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    pub branches: Vec<String>,
    /// Set a variable of all previews, with `{preview}` for the NAME in their sites; repeatable
    #[arg(long, short, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Share a variable of the stack with whoever can push a branch; repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub inherit: Vec<String>,
    /// Take back a variable of --env or --inherit; repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub unset: Vec<String>,
    /// Start each new preview with a copy of the stack's data, and give its sites a password
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub copy_volumes: Option<bool>,
    /// Fetch submodules with the stack's token or key, which lets a branch read all that those can
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub submodules: Option<bool>,
    /// The most previews at a time [default: 5]
    #[arg(long, value_name = "COUNT", value_parser = number::<u32>)]
    pub limit: Option<u32>,
    /// Erase a preview this long after its last commit or deployment [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub expire_after: Option<u32>,
    /// Let each new preview sleep after this long without a request; 0 for never [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub sleep_after: Option<u32>,
}
