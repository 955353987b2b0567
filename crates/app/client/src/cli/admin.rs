//! The commands that administer the cluster as a whole.

mod acl;
mod ca;
mod cert;
mod secrets_key;
mod settings;
mod store;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

pub use self::acl::{AclCommand, DefaultPolicyName};
pub use self::ca::CaCommand;
pub use self::cert::CertCommand;
pub use self::secrets_key::SecretsKeyCommand;
pub use self::settings::SettingsCommand;
pub use self::store::{SnapshotCommand, SnapshotRestore, StoreCommand};
use super::{ClusterChoice, ClusterCommand, Confirm, PastTime, values};

// clap would show a doc comment as the help.
#[derive(Subcommand)]
pub enum AdminCommand {
    /// Print or rotate the token for adding a server to the cluster
    #[command(
        after_help = "Examples:\n  pontoon join-token worker\n  pontoon join-token manager --rotate\n  pontoon join-token worker --rotate --ttl 7d"
    )]
    JoinToken(JoinTokenOptions),
    /// List the nodes discovered by the gossip protocol
    #[command(
        after_help = "Examples:\n  pontoon members\n  pontoon members --format consul     in the format of `consul members`"
    )]
    Members(MembersOptions),
    /// Show and change cluster-wide settings
    #[command(
        after_help = "Examples:\n  pontoon settings ls\n  pontoon settings set failover-delay=10s"
    )]
    Settings(ClusterCommand<SettingsCommand>),
    /// Print an administrator's kubeconfig for kubectl
    #[command(
        after_help = "Examples:\n  pontoon kubeconfig --file ~/.kube/config && kubectl get nodes\n  pontoon kubeconfig --server b                    with manager b as the current context\n  kubectl --context pontoon-b get nodes            uses manager b\n\nThe kubeconfig has a context for each manager. On a manager, it's for the built-in administrator. From another computer, it's for your own user."
    )]
    Kubeconfig(KubeconfigOptions),
    /// List and revoke admin and user certificates
    #[command(after_help = "Examples:\n  pontoon cert ls\n  pontoon cert revoke --all")]
    Cert(ClusterCommand<CertCommand>),
    /// Show or rotate the cluster certificate authority
    #[command(after_help = "Examples:\n  pontoon ca status\n  pontoon ca rotate")]
    Ca(ClusterCommand<CaCommand>),
    /// Show the audit log: who did what, from where, and the result
    #[command(
        after_help = "Examples:\n  pontoon audit --since 1h --user admin\n  pontoon audit -f --verb delete\n  pontoon audit -o json | jq .objectRef\n\nOn a server, this shows that node's log. From another computer, it merges the logs of all managers."
    )]
    Audit(AuditOptions),
    /// Encrypt Secrets at rest, and rotate the key
    #[command(after_help = "Examples:\n  pontoon secrets-key rotate\n  pontoon secrets-key status")]
    SecretsKey(ClusterCommand<SecretsKeyCommand>),
    /// Back up, restore and verify the cluster state store
    #[command(
        after_help = "Examples:\n  pontoon store snapshot save /backup/pontoon.snap\n  pontoon store verify"
    )]
    Store(ClusterCommand<StoreCommand>),
    /// Enable or disable Consul ACLs in the whole cluster
    #[command(after_help = "Examples:\n  pontoon acl enable && consul acl bootstrap")]
    Acl(ClusterCommand<AclCommand>),
}

/// Options of `join-token`.
#[derive(Args)]
pub struct JoinTokenOptions {
    /// Role of the nodes that join with the token
    #[arg(value_name = "worker|manager")]
    pub role: RoleName,
    /// Print only the token
    #[arg(long, short)]
    pub quiet: bool,
    /// Create a new token and revoke the old one
    #[arg(long)]
    pub rotate: bool,
    /// How long new tokens are valid, such as 30m, 24h or 7d. Use 0 for no expiry. The value is
    /// saved for future rotations [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = values::time_to_live, requires = "rotate")]
    pub ttl: Option<u32>,
    #[command(flatten)]
    pub confirm: Confirm,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// A role on the command line.
#[derive(Clone, Copy, ValueEnum)]
pub enum RoleName {
    Worker,
    Manager,
}

/// Options of `members`.
#[derive(Args)]
pub struct MembersOptions {
    /// Match another tool's output format, such as `consul members`
    #[arg(long, value_enum, value_name = "PROGRAM", conflicts_with = "output")]
    pub format: Option<MembersFormat>,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// The program whose format is used.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MembersFormat {
    /// The columns of `consul members`
    Consul,
}

/// Options of `kubeconfig`.
#[derive(Args)]
pub struct KubeconfigOptions {
    /// Default server for kubectl, as a manager name or an address. You can use a load balancer
    /// address
    #[arg(long, value_name = "NAME|ADDR[:PORT]")]
    pub server: Option<String>,
    /// Write the kubeconfig to a file that only you can read. An earlier kubeconfig from this
    /// command is replaced [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `audit`.
#[derive(Args)]
pub struct AuditOptions {
    /// Only show requests made as this user, including impersonated requests
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
    /// Only show requests with this verb, such as delete
    #[arg(long, value_name = "VERB")]
    pub verb: Option<String>,
    /// Only show requests since this time, such as 30m, 7d or "2027-01-31 12:00"
    #[arg(long, value_name = "TIME")]
    pub since: Option<PastTime>,
    /// Keep printing new requests
    #[arg(long, short)]
    pub follow: bool,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}
