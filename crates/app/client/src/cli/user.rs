//! Options of `pontoon user`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pontoon_admin_types::services::users::BUILT_IN_ROLES;

use super::Confirm;

/// Commands on users of the Kubernetes API.
#[derive(Subcommand)]
pub enum UserCommand {
    /// Add a user with a role, and print their kubeconfig
    #[command(after_help = add_help())]
    Add(NewUserOptions),
    /// List the users with their roles
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon user ls")]
    Ls,
    /// Remove a user. This revokes the user's certificates and roles, and closes any open
    /// connections
    #[command(after_help = "Examples:\n  pontoon user rm eve")]
    Rm {
        /// Username
        name: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// List the workloads and service accounts that kept their host access in an upgrade
    #[command(after_help = "Examples:\n  pontoon user host-access\n  pontoon user host-access \
             --confirm\n\nDelete the workloads that you don't expect. To take the access from a \
             service account, delete the RoleBinding pontoon:host-access:NAME in the listed \
             namespace. Then confirm the rest.")]
    HostAccess {
        /// Keep the listed access, and stop reporting it in `pontoon status`
        #[arg(long)]
        confirm: bool,
    },
}

fn add_help() -> String {
    let roles = BUILT_IN_ROLES.map(|(role, can)| format!("`{role}` can {can}."));
    format!(
        "Examples:\n  pontoon user add eve --role pontoon:deployer --namespace shop --file \
         eve.yaml\n  pontoon user add eve --role view > eve.yaml\n  pontoon user add eve --group \
         devs --role view\n\n{} To list all roles, run `kubectl get clusterroles`.",
        roles.join(" ")
    )
}

/// Options of `user add`.
#[derive(Args)]
pub struct NewUserOptions {
    /// Username
    pub name: String,
    /// ClusterRole to give the user [default: none]
    #[arg(long)]
    pub role: Option<String>,
    /// Limit the role to this namespace [default: the whole cluster]
    #[arg(long, short, requires = "role")]
    pub namespace: Option<String>,
    /// Group to add the user to. Groups can have their own roles
    #[arg(long)]
    pub group: Option<String>,
    /// Manager name or address to put in the kubeconfig. You can use a load balancer address
    #[arg(long, value_name = "NAME|ADDR[:PORT]")]
    pub server: Option<String>,
    /// Write the kubeconfig to a file that only you can read, overwriting any existing file
    /// [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}
