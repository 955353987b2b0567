//! The clap definitions of the commands that work from any computer, each with an example.

mod backup;
mod build;
mod cluster;
mod deploy;
pub mod environment;
mod everyday;
mod exec;
pub mod help;
mod notify;
mod previews;
mod restore;
mod top;
pub mod values;
mod volume;
mod workload;

use std::path::PathBuf;

pub use backup::{
    BackupCommand, BackupLoad, BackupOptions, BackupSetup, SavedVolumeOptions, TargetAccess,
};
pub use build::{BuildOptions, SecretSource};
use clap::{Args, Subcommand, ValueEnum};
pub use cluster::{ClusterChoice, ContextCommand, LoginOptions};
pub use deploy::{
    AppOptions, DeployOptions, DockerfileOptions, GitOptions, KeptOption, PlanOptions,
    RegistryCommand, RegistryOptions, RollbackOptions, StackCommand, StackOptions, TemplateCommand,
    TemplateOptions,
};
pub use everyday::{
    DomainCommand, EnvCommand, MaintenanceCommand, PreviewCommand, PromoteOptions, RestartOptions,
    ScaleOptions, StackAction, StackChoice,
};
pub use exec::{Exec, PortForward};
pub use notify::{
    ChannelName, HistoryOptions, NewChannel, NotifyCommand, NotifyOptions, SilenceSubject,
};
pub use previews::{PreviewChanges, PreviewsOptions};
pub use restore::{BackupRestore, RehearsalCommand};
pub use top::{Top, TopOrder, TopSubject};
pub use volume::{ClaimOptions, EraseOptions, UndeleteOptions, VolumeCommand, VolumeOptions};
pub use workload::{Logs, NamespaceOptions, Ps};

/// The default data directory.
pub const DATA_DIR: &str = "/var/lib/pontoon";
/// The default directory of sockets.
pub const RUN_DIR: &str = "/run/pontoon";

/// Options of every command.
#[derive(Args, Clone)]
pub struct Global {
    /// Directory for persistent state: identity, raft log, images and local machines; or
    /// $PONTOON_DATA_DIR
    #[arg(
        long,
        global = true,
        default_value_os_t = environment::dir("--data-dir", "PONTOON_DATA_DIR", DATA_DIR),
        value_name = "DIR",
        help_heading = "Global options"
    )]
    pub data_dir: PathBuf,
    /// Directory for sockets and other runtime state; or $PONTOON_RUN_DIR
    #[arg(
        long,
        global = true,
        default_value_os_t = environment::dir("--run-dir", "PONTOON_RUN_DIR", RUN_DIR),
        value_name = "DIR",
        help_heading = "Global options"
    )]
    pub run_dir: PathBuf,
    /// Output format
    #[arg(
        long,
        short = 'o',
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT",
        help_heading = "Global options"
    )]
    pub output: OutputFormat,
}

/// The output format of a command.
#[derive(Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum OutputFormat {
    /// A table
    #[default]
    Table,
    /// A table with more columns
    Wide,
    /// JSON
    Json,
    /// YAML
    Yaml,
}

// The commands that are the same in both binaries. clap would show a doc comment as the help.
#[derive(Subcommand)]
pub enum ClientCommand {
    /// Connect this computer to a cluster, with ssh or an invitation
    #[command(
        after_help = "Examples:\n  pontoon login root@my-server\n  pontoon login eve@192.0.2.1 --port 2222 --name prod    uses sudo there\n  pontoon login https://ui.example.com/ui/#once=SECRET   a link of `pontoon ui`"
    )]
    Login(LoginOptions),
    /// List and choose the clusters that this computer is logged in to
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon context ls\n  pontoon context use staging"
    )]
    Context(ContextCommand),
    /// Run or update an application, from its source or an image; goes back if it fails
    #[command(
        after_help = "Examples:\n  pontoon deploy                              the Compose file or Dockerfile in this directory\n  pontoon deploy --host shop.example.com --replicas 3\n  pontoon deploy --image nginx --name blog --port 80 --host blog.example.com\n  pontoon deploy --dry-run                    only shows the plan\n  pontoon deploy --kubeconfig ci.yaml         from another computer\n  pontoon deploy --git https://git.example.com/me/shop.git --branch main\n  pontoon deploy --template postgres --name db"
    )]
    Deploy(Box<DeployOptions>),
    /// Print the Dockerfile that `deploy` generates for a directory without one
    #[command(
        after_help = "Examples:\n  pontoon dockerfile\n  pontoon dockerfile apps/web --write     keeps it, for your changes"
    )]
    Dockerfile(DockerfileOptions),
    /// Go back to an earlier deployment of a stack
    #[command(
        after_help = "Examples:\n  pontoon rollback\n  pontoon rollback shop --to 7\n  pontoon rollback shop --restore-data   also the data from before the migration"
    )]
    Rollback(RollbackOptions),
    /// List and change environment variables and secrets
    #[command(
        after_help = "Examples:\n  pontoon env list\n  pontoon env set LOG_LEVEL=debug\n  pontoon env import .env.production --stack shop"
    )]
    Env(StackAction<EnvCommand>),
    /// Show or change the number of replicas
    #[command(
        after_help = "Examples:\n  pontoon scale\n  pontoon scale web=3 worker=0\n\nThe count lasts through deploys and rollbacks, until you change it in the Compose file or with --replicas."
    )]
    Scale(ScaleOptions),
    /// Restart services, without a build or a migration
    #[command(after_help = "Examples:\n  pontoon restart\n  pontoon restart worker --stack shop")]
    Restart(RestartOptions),
    /// List, add and remove custom domains
    #[command(
        after_help = "Examples:\n  pontoon domain list\n  pontoon domain add www.example.com"
    )]
    Domain(StackAction<DomainCommand>),
    /// Manage preview environments for branches
    #[command(
        after_help = "Examples:\n  pontoon preview enable --domain preview.example.com\n  pontoon deploy --preview new-checkout\n  pontoon preview list"
    )]
    Preview(StackAction<PreviewCommand>),
    /// Turn maintenance mode on or off
    #[command(after_help = "Examples:\n  pontoon maintenance on\n  pontoon maintenance off")]
    Maintenance(StackAction<MaintenanceCommand>),
    /// Deploy the images of staging to production, without a build
    #[command(
        after_help = "Examples:\n  pontoon promote shop-staging --to shop\n\nProduction keeps its own files, environment variables, domains and data."
    )]
    Promote(PromoteOptions),
    /// Show and change the stacks that `deploy` has made
    #[command(
        after_help = "Examples:\n  pontoon stack ls\n  pontoon stack history shop\n  pontoon stack set shop MODE=live"
    )]
    Stack(StackOptions),
    /// List and add the templates of `deploy --template`
    #[command(after_help = "Examples:\n  pontoon template ls\n  pontoon template add ./templates")]
    Template(TemplateOptions),
    /// Keep logins to registries, for the private images of stacks
    #[command(
        after_help = "Examples:\n  pontoon registry login ghcr.io --username ci --password-stdin < token.txt\n  pontoon registry ls"
    )]
    Registry(RegistryOptions),
    /// Build an image from a Dockerfile; on a manager, for all nodes
    #[command(
        after_help = "Examples:\n  pontoon build --tag web:1\n  pontoon build api --target production --secret id=npmrc,src=.npmrc"
    )]
    Build(BuildOptions),
    /// Show the health of the cluster, and of the node that answers
    #[command(after_help = "Examples:\n  pontoon status")]
    Status(ClusterChoice),
    /// List pods: all, or those of a stack or a service
    #[command(
        after_help = "Examples:\n  pontoon ps shop\n  pontoon ps shop_web -o wide\n  pontoon ps -A"
    )]
    Ps(Ps),
    /// Show the CPU and memory that nodes or pods use
    #[command(after_help = "Examples:\n  pontoon top\n  pontoon top pods -A --sort-by memory")]
    Top(Top),
    /// Print the log of a pod, or of all pods of an application
    #[command(
        after_help = "Examples:\n  pontoon logs -f shop_web\n  pontoon logs web                                of this directory's stack\n  pontoon logs --previous hello-5d8f-x2v\n  pontoon logs shop --since 2d --grep timeout     on all nodes, of deleted pods too"
    )]
    Logs(Logs),
    /// Run a command in a container of a service or a pod
    #[command(
        after_help = "Examples:\n  pontoon exec -it web -- sh\n  pontoon exec --new web -- npm run seed\n  pontoon exec shop_db -- pg_dumpall -U postgres > all.sql"
    )]
    Exec(Exec),
    /// Reach a port of a service from this computer
    #[command(
        after_help = "Examples:\n  pontoon port-forward db 5432\n  pontoon port-forward shop_web 8080:80"
    )]
    PortForward(PortForward),
    /// Back up the cluster and all volumes to S3 or a directory, by a schedule
    #[command(
        after_help = "Examples:\n  pontoon backup setup s3:https://s3.example.com/backups\n  pontoon backup now\n  pontoon backup status"
    )]
    Backup(BackupOptions),
    /// Export, restore, undelete and move the data of volumes
    #[command(
        after_help = "Examples:\n  pontoon volume ls\n  pontoon volume export db-data --file db.tar\n  pontoon volume undelete db-data\n  pontoon volume move db-data b"
    )]
    Volume(VolumeOptions),
    /// List what is wrong in the cluster, or what was
    #[command(after_help = "Examples:\n  pontoon problems\n  pontoon problems --since 7d -n shop")]
    Problems(HistoryOptions),
    /// List what has changed: rollouts, deployments, and nodes that came and went
    #[command(
        after_help = "Examples:\n  pontoon changes\n  pontoon changes cart --since 30d -n shop"
    )]
    Changes(HistoryOptions),
    /// Be told when something breaks: by e-mail, ntfy, Slack, Discord, Telegram or a webhook
    #[command(
        after_help = "Examples:\n  pontoon notify add ntfy https://ntfy.example.com/alerts\n  pontoon notify ls\n  pontoon notify silence b --for 2h"
    )]
    Notify(NotifyOptions),
}
