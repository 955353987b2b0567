//! The clap definitions of the commands that work from any computer, each with an example.

mod acme;
pub mod admin;
mod backup;
mod build;
mod cluster;
mod confirm;
mod copy;
mod db;
mod deploy;
mod domain;
pub mod environment;
mod everyday;
mod exec;
pub mod help;
pub mod hints;
mod history;
mod image;
mod ingress;
mod names;
mod namespace;
mod node;
mod notify;
mod policy;
mod previews;
mod restore;
mod service;
mod stack;
mod stack_choice;
mod time;
mod top;
mod traffic;
mod ui;
mod updates;
mod user;
pub mod values;
mod volume;
mod workload;

use std::path::PathBuf;

pub use acme::{AcmeCommand, AcmeOptions, KeptAcmeOption};
pub use backup::{
    BackupCommand, BackupLoad, BackupOptions, BackupSetup, SavedVolumeOptions, TargetAccess,
};
pub use build::{BuildOptions, SecretSource};
use clap::{Args, Subcommand, ValueEnum};
pub use cluster::{ClusterChoice, ClusterCommand, ContextCommand, LoginOptions};
pub use confirm::{Confirm, Decision, Question};
pub use copy::{CopyLocation, CopyOptions};
pub use db::{
    DatabaseChange, DatabaseChoice, DatabaseSettings, DatabaseSource, DbCommand, DbListing,
    NewDatabase, PitrState, StandbyCommand,
};
pub use deploy::{
    AppOptions, DeployOptions, DockerfileOptions, GitOptions, KeptOption, PlanOptions,
    RegistryCommand, RegistryOptions, RollbackOptions, TemplateCommand, TemplateOptions,
};
pub use domain::{CertificateOptions, DomainCommand};
pub use everyday::{
    EnvCommand, MaintenanceCommand, PreviewCommand, PromoteOptions, RestartOptions, ScaleOptions,
};
pub use exec::{Exec, PortForward};
pub use history::{ChangesOptions, ProblemsOptions};
pub use image::ImageCommand;
pub use ingress::{IngressCommand, IngressLogs};
pub use names::{NameKind, NamesOptions};
pub use namespace::{NamespaceChoice, NamespaceOptions};
pub use node::{LabelChange, NodeCommand};
pub use notify::{ChannelName, NewChannel, NotifyCommand, NotifyOptions, SilenceSubject};
pub use policy::{PolicyCommand, PolicyQuestion};
pub use previews::PreviewChanges;
pub use restore::{BackupRestore, RehearsalCommand};
pub use service::{ServiceCommand, ServiceRemoval};
pub use stack::{GrantWords, StackCommand, StackOptions};
pub use stack_choice::{StackAction, StackArgument, StackChoice};
pub use time::{BackupTime, PastTime, RestoreTime, TimeError};
pub use top::{Top, TopOrder, TopSubject};
pub use traffic::{RequestsOptions, TrafficOptions};
pub use ui::UiOptions;
pub use updates::{ApplyUpdates, ScheduleUpdates, UpdatesCommand};
pub use user::{NewUserOptions, UserCommand};
pub use volume::{EraseOptions, UndeleteOptions, VolumeCommand, VolumeOptions, VolumeRestore};
pub use workload::{Logs, Ps};

/// The default data directory.
pub const DATA_DIR: &str = "/var/lib/pontoon";
/// The default directory of sockets.
pub const RUN_DIR: &str = "/run/pontoon";

/// Options of every command.
#[derive(Args, Clone)]
pub struct Global {
    /// Directory for persistent state: identity, Raft log, images and local machines. You can also
    /// set $PONTOON_DATA_DIR
    #[arg(
        long,
        global = true,
        default_value_os_t = environment::dir("--data-dir", "PONTOON_DATA_DIR", DATA_DIR),
        value_name = "DIR",
        help_heading = "Global options"
    )]
    pub data_dir: PathBuf,
    /// Directory for sockets and other runtime state. You can also set $PONTOON_RUN_DIR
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
    /// Log in to a cluster with SSH or an invitation link
    #[command(
        after_help = "Examples:\n  pontoon login root@my-server\n  pontoon login eve@192.0.2.1 --port 2222 --name prod    uses sudo on the server\n  pontoon login https://ui.example.com/ui/#once=SECRET   a link from `pontoon ui`"
    )]
    Login(LoginOptions),
    /// List and switch between the clusters you're logged in to
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon context ls\n  pontoon context use staging"
    )]
    Context(ContextCommand),
    /// Deploy an app from source or an image, with automatic rollback
    #[command(
        after_help = "Examples:\n  pontoon deploy                              the Compose file or Dockerfile in this directory\n  pontoon deploy --host shop.example.com --replicas 3\n  pontoon deploy --image nginx --name blog --port 80 --host blog.example.com\n  pontoon deploy --dry-run                    only shows the plan\n  pontoon deploy --kubeconfig ci.yaml         from another computer\n  pontoon deploy --git https://git.example.com/me/shop.git --branch main\n  pontoon deploy --template postgres --name db"
    )]
    Deploy(Box<DeployOptions>),
    /// Print the Dockerfile that `deploy` generates if you have none
    #[command(
        after_help = "Examples:\n  pontoon dockerfile\n  pontoon dockerfile apps/web --write     saves it so you can edit it\n  pontoon dockerfile --starter --write    saves a starting point for any other project"
    )]
    Dockerfile(DockerfileOptions),
    /// Roll back to an earlier deployment
    #[command(
        after_help = "Examples:\n  pontoon rollback\n  pontoon rollback shop --to 7\n  pontoon rollback shop --restore-data   also restores pre-migration data"
    )]
    Rollback(RollbackOptions),
    /// List and change environment variables and secrets
    #[command(
        after_help = "Examples:\n  pontoon env ls\n  pontoon env set LOG_LEVEL=debug\n  pontoon env import .env.production --stack shop"
    )]
    Env(StackAction<EnvCommand>),
    /// Add, connect to, restore and upgrade databases
    #[command(
        after_help = "Examples:\n  pontoon db add postgres:17          your app gets DATABASE_URL\n  pontoon db connect\n  pontoon db restore --time 14:02     restores a copy next to the original\n  pontoon db upgrade 18\n\nThese commands also work on a database in your own Compose file."
    )]
    Db(StackAction<DbCommand>),
    /// Show or change the number of replicas, and their memory and CPU limits
    #[command(
        after_help = "Examples:\n  pontoon scale\n  pontoon scale web=3 worker=0\n  pontoon scale web --memory 512M --cpus 1\n\nDeploys and rollbacks keep what you set here, until you change the same setting in the Compose file or with `pontoon deploy`."
    )]
    Scale(ScaleOptions),
    /// Restart services, without a build or a migration
    #[command(after_help = "Examples:\n  pontoon restart\n  pontoon restart worker --stack shop")]
    Restart(RestartOptions),
    /// Manage custom domains and their HTTPS certificates
    #[command(after_help = "Examples:\n  pontoon domain ls\n  pontoon domain add www.example.com")]
    Domain(StackAction<DomainCommand>),
    /// Manage preview environments for branches
    #[command(
        after_help = "Examples:\n  pontoon preview enable --domain preview.example.com\n  pontoon deploy --preview new-checkout\n  pontoon preview ls"
    )]
    Preview(StackAction<PreviewCommand>),
    /// Turn maintenance mode on or off
    #[command(after_help = "Examples:\n  pontoon maintenance on\n  pontoon maintenance off")]
    Maintenance(StackAction<MaintenanceCommand>),
    /// List and apply newer images, now or on a schedule
    #[command(
        after_help = "Examples:\n  pontoon updates\n  pontoon updates apply --stack shop\n  pontoon updates schedule '0 4 * * *' --stack shop"
    )]
    Updates(StackAction<UpdatesCommand>),
    /// Deploy your staging images to production, without a build
    #[command(
        after_help = "Examples:\n  pontoon promote shop-staging --to shop\n\nProduction keeps its own files, environment variables, domains and data."
    )]
    Promote(PromoteOptions),
    /// List, inspect, stop and remove your deployed stacks
    #[command(
        after_help = "Examples:\n  pontoon stack ls\n  pontoon stack history shop\n  pontoon stack stop shop"
    )]
    Stack(StackOptions),
    /// List and remove services, including those outside of stacks
    #[command(
        after_help = "Examples:\n  pontoon service ls\n  pontoon service rm worker --stack shop"
    )]
    Service(StackAction<ServiceCommand>),
    /// List and add app and database templates for `deploy --template`
    #[command(after_help = "Examples:\n  pontoon template ls\n  pontoon template add ./templates")]
    Template(TemplateOptions),
    /// Manage registry credentials for private images
    #[command(
        after_help = "Examples:\n  pontoon registry login ghcr.io --username ci --password-stdin < token.txt\n  pontoon registry ls"
    )]
    Registry(RegistryOptions),
    /// Build an image from a Dockerfile
    #[command(
        after_help = "Examples:\n  pontoon build --tag web:1\n  pontoon build api --target production --secret id=npmrc,src=.npmrc\n\nOn a manager, the image is available to all nodes."
    )]
    Build(BuildOptions),
    /// Show the health of the cluster and the node you're connected to
    #[command(after_help = "Examples:\n  pontoon status")]
    Status(ClusterChoice),
    /// List all replicas (pods), or filter by stack or service
    #[command(
        after_help = "Examples:\n  pontoon ps\n  pontoon ps web --stack shop -o wide\n  pontoon ps -A"
    )]
    Ps(Ps),
    /// Show CPU and memory usage for nodes or pods
    #[command(after_help = "Examples:\n  pontoon top\n  pontoon top pods -A --sort-by memory")]
    Top(Top),
    /// View, follow and search the logs of an app or pod
    #[command(
        after_help = "Examples:\n  pontoon logs -f                                 the current directory's stack\n  pontoon logs web --stack shop\n  pontoon logs --previous hello-5d8f-x2v\n  pontoon logs shop --since 2d --grep timeout     searches all nodes and deleted pods"
    )]
    Logs(Logs),
    /// Show request rates, errors and latency by app and route
    #[command(
        after_help = "Examples:\n  pontoon traffic\n  pontoon traffic shop --since 24h\n  pontoon traffic shop --route /checkout     shows one route over time"
    )]
    Traffic(TrafficOptions),
    /// Search and follow HTTP requests on all nodes
    #[command(
        after_help = "Examples:\n  pontoon requests shop --status 5xx\n  pontoon requests shop --slower-than 1s --since 30m\n  pontoon requests shop --route /orders/:id --follow"
    )]
    Requests(Box<RequestsOptions>),
    /// Run a command or open a shell in a service or pod
    #[command(
        after_help = "Examples:\n  pontoon exec -it -- sh\n  pontoon exec --new web -- npm run seed\n  pontoon exec db --stack shop -- pg_dumpall -U postgres > all.sql"
    )]
    Exec(Exec),
    /// Copy files and directories into or out of a container
    #[command(
        after_help = "Examples:\n  pontoon cp web:/app/report.csv .\n  pontoon cp ./uploads/. web:/data/uploads     copies the directory's contents\n  pontoon cp web.2:/var/log ./logs --stack shop\n\nThe image doesn't need tar or a shell. Files are read and written as the container's user."
    )]
    Cp(CopyOptions),
    /// Forward a local port to a service, such as a database
    #[command(
        after_help = "Examples:\n  pontoon port-forward db 5432\n  pontoon port-forward web 8080:80 --stack shop"
    )]
    PortForward(PortForward),
    /// Schedule cluster and volume backups to S3 or a directory
    #[command(
        after_help = "Examples:\n  pontoon backup setup s3:https://s3.example.com/backups\n  pontoon backup now\n  pontoon backup status"
    )]
    Backup(BackupOptions),
    /// List, snapshot, export, restore, move and delete volumes
    #[command(
        after_help = "Examples:\n  pontoon volume ls\n  pontoon volume snapshot data\n  pontoon volume export data --file data.tar\n  pontoon volume move data b\n\nA volume has a short name in its stack, such as `data`. Its full name, `shop_data`, works in any directory. Use NAME@NODE if a name exists on several nodes."
    )]
    Volume(VolumeOptions),
    /// List current and past problems in the cluster
    #[command(after_help = "Examples:\n  pontoon problems\n  pontoon problems --since 7d -n shop")]
    Problems(ProblemsOptions),
    /// List deploys, scaling, drains and deletions, and who made them
    #[command(
        after_help = "Examples:\n  pontoon changes\n  pontoon changes web --stack shop --since 30d\n  pontoon changes -A"
    )]
    Changes(ChangesOptions),
    /// List running and recent backups, volume moves and volume restores
    #[command(after_help = "Example:\n  pontoon operations")]
    Operations(ClusterChoice),
    /// Set up alerts: email, Slack, Discord, Telegram, ntfy or webhook
    #[command(
        after_help = "Examples:\n  pontoon notify add ntfy https://ntfy.example.com/alerts\n  pontoon notify ls\n  pontoon notify silence b --for 2h"
    )]
    Notify(NotifyOptions),
    /// List, label, drain, promote and remove nodes (servers)
    #[command(
        after_help = "Examples:\n  pontoon node ls\n  pontoon node drain b && pontoon node rm b --force"
    )]
    Node(ClusterCommand<NodeCommand>),
    /// List, pull, load and remove container images
    #[command(
        after_help = "Examples:\n  docker save web:1 | pontoon image load -\n  pontoon image ls"
    )]
    Image(ClusterCommand<ImageCommand>),
    /// Show Ingress domains, HTTPS certificates and access logs
    #[command(after_help = "Examples:\n  pontoon ingress ls\n  pontoon ingress logs --follow")]
    Ingress(ClusterCommand<IngressCommand>),
    /// Check which connections NetworkPolicies allow
    #[command(after_help = "Examples:\n  pontoon policy explain web-0 db-0 --port 5432")]
    Policy(ClusterCommand<PolicyCommand>),
    /// Print a one-time sign-in link for the dashboard
    #[command(
        after_help = "Examples:\n  pontoon ui                            as yourself, or as the administrator on a manager\n  pontoon ui --user eve                 with the roles of a user\n  pontoon ui --read-only --for 90d      for a wall display\n  pontoon ui --host ui.example.com      publishes the dashboard with a trusted certificate\n  pontoon ui --sign-out-all"
    )]
    Ui(UiOptions),
    /// Manage users and their Kubernetes API roles
    #[command(
        after_help = "Examples:\n  pontoon user add eve --role view > eve.yaml\n  pontoon user rm eve"
    )]
    User(ClusterCommand<UserCommand>),
    /// Get HTTPS certificates from Let's Encrypt
    #[command(
        after_help = "Examples:\n  pontoon acme enable --accept-terms\n  pontoon acme status\n\nPontoon requests certificates for the domains in your Ingresses. You can use another ACME certificate authority instead of Let's Encrypt."
    )]
    Acme(ClusterCommand<AcmeCommand>),
    #[command(flatten)]
    Admin(admin::AdminCommand),
    /// List names for shell completion
    #[command(hide = true)]
    Names(NamesOptions),
}
