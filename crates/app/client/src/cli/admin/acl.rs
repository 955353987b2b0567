//! Options of `pontoon acl`.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};

use crate::cli::Confirm;

/// Commands on Consul ACLs.
#[derive(Subcommand)]
pub enum AclCommand {
    /// Enable ACLs; create tokens and policies with `consul acl`
    #[command(
        after_help = "Examples:\n  pontoon acl enable && consul acl bootstrap\n  uuidgen > /root/token && pontoon acl enable --initial-management /root/token"
    )]
    Enable {
        /// Policy for requests that no rule matches
        #[arg(long, value_enum, default_value_t, value_name = "WORD")]
        default_policy: DefaultPolicyName,
        /// File with the initial management token (a UUID), or - for standard input. You can also
        /// create the token later with `consul acl bootstrap`
        #[arg(long, value_name = "FILE")]
        initial_management: Option<PathBuf>,
    },
    /// Disable ACLs; tokens and policies are kept
    #[command(after_help = "Examples:\n  pontoon acl disable")]
    Disable(Confirm),
}

/// The policy for requests that no rule matches.
#[derive(Clone, Copy, Default, ValueEnum)]
pub enum DefaultPolicyName {
    /// Deny all requests
    #[default]
    Deny,
    /// Allow everything except managing ACLs
    Allow,
}
