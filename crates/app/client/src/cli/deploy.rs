//! Options of `deploy`, `rollback`, `stack`, `template` and `registry`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use pontoon_model::grant::Grant;
use pontoon_model::ingress_label::port_number;
use pontoon_model::stack::DomainTarget;
use pontoon_model::validate::name::dns_label;

use super::cluster::ClusterChoice;
use super::previews::PreviewsOptions;
use super::values::{host_name, idle_time, number, replicas, time_to_live, variable};

/// Which namespace a command is for.
#[derive(Args)]
pub struct NamespaceChoice {
    /// Namespace, which has stacks, volumes, networks, secrets and logins of its own
    #[arg(long, short, global = true, default_value = "default", value_parser = namespace)]
    pub namespace: String,
}

fn namespace(text: &str) -> Result<String, String> {
    dns_label(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

/// What a command does with the plan of its deployment.
#[derive(Args, Clone, Copy)]
pub struct PlanOptions {
    /// Print the plan, and deploy nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Go on if the plan finds harm to this stack, such as data that would be left behind
    #[arg(long, short)]
    pub yes: bool,
    /// Show the full build and deploy logs, as when the output is piped
    #[arg(long)]
    pub verbose: bool,
}

/// What a deployment takes from the last one, unless it is given.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeptOption {
    File,
    EnvFile,
    Profile,
    Shell,
    BuildArg,
    Host,
    Port,
    Publish,
    Replicas,
    PreDeploy,
    Dockerfile,
    Target,
    Volume,
}

/// Options of `deploy`.
#[derive(Args)]
pub struct DeployOptions {
    /// Directory with a Compose file, a Dockerfile or source code; with --git, in the repository [default: .]
    #[arg(value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// Name of the stack [default: that in the Compose file, or of the directory, repository or image]
    #[arg(long, short = 'p', visible_alias = "project-name", value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    /// Deploy a template of `pontoon template ls` in place of a directory; --host fills in its site
    #[arg(long, short, value_name = "NAME", conflicts_with_all = ["directory", "file", "profile", "env_file", "no_cache", "pull", "git", "port", "publish", "replicas", "pre_deploy", "image", "dockerfile", "target", "volume", "build_arg", "reset"])]
    pub template: Option<String>,
    /// Deploy to this preview of the stack, which `pontoon stack previews` has turned on
    #[arg(long, value_name = "NAME", conflicts_with_all = ["git", "template"])]
    pub preview: Option<String>,
    /// Compose file, relative to DIR; repeatable, and kept [default: compose.yaml]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Also run the services of a profile; repeatable, and kept
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Set a variable of the stack, which later deployments keep; repeatable
    #[arg(long, short, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// File with variables, relative to DIR; repeatable, and kept [default: .env, for a Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Set an argument of all builds; repeatable, and kept
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub build_arg: Vec<(String, String)>,
    /// Forget a kept option, or with `shell` the variables of earlier shells; repeatable
    #[arg(long, value_name = "OPTION", value_delimiter = ',')]
    pub reset: Vec<KeptOption>,
    /// Also grant the stack this, such as 'domain=*.example.com' for later commits; repeatable
    #[arg(long, value_name = "KIND=VALUE")]
    pub grant: Vec<Grant>,
    /// Let the cluster read this file or directory outside of the project; repeatable
    #[arg(long, value_name = "PATH", conflicts_with_all = ["git", "template"])]
    pub allow_path: Vec<PathBuf>,
    /// Don't store your `docker login` for the registries of the images in the namespace
    #[arg(long)]
    pub no_registry_auth: bool,
    /// Replace this path of the project in its volume, even if a service has changed it
    #[arg(long, value_name = "PATH", conflicts_with_all = ["git", "template", "image"])]
    pub overwrite: Vec<String>,
    /// Switch a stack from before 0.6.0 to Compose semantics, which new stacks have by default
    #[arg(long)]
    pub compose_semantics: bool,
    /// Run all steps of the builds, even if they are cached
    #[arg(long, conflicts_with = "git")]
    pub no_cache: bool,
    /// Pull the base images, even if the manager has them
    #[arg(long, conflicts_with = "git")]
    pub pull: bool,
    /// How long services may take to start, in this and later deployments [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub timeout: Option<u32>,
    /// Return when the cluster has the new version, without waiting for its rollout
    #[arg(long, short)]
    pub detach: bool,
    #[command(flatten)]
    pub plan: PlanOptions,
    #[command(flatten)]
    pub app: AppOptions,
    #[command(flatten)]
    pub repository: GitOptions,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Without a Compose file (later deployments keep these)")]
pub struct AppOptions {
    /// Run this image, and build nothing
    #[arg(long, value_name = "IMAGE", value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["directory", "file", "profile", "no_cache", "pull", "git", "dockerfile", "target", "build_arg"])]
    pub image: Option<String>,
    /// Dockerfile, relative to DIR; with it, no Compose file is read [default: Dockerfile]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "profile"])]
    pub dockerfile: Option<String>,
    /// Stage of the Dockerfile to build [default: the last]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Keep this path of the containers in a volume of the stack; repeatable
    #[arg(long, value_name = "NAME:PATH", value_parser = volume)]
    pub volume: Vec<(String, String)>,
    /// Serve the application at this name, with HTTPS; repeatable
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    pub host: Vec<String>,
    /// Port of the program [default: the one that the image exposes]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Open this port on all nodes; 0 undoes that [default: a free one, unless there is a host]
    #[arg(long, value_name = "PORT", value_parser = number::<u16>)]
    pub publish: Option<u16>,
    /// Number of tasks [default: 1]
    #[arg(long, value_name = "COUNT", value_parser = replicas)]
    pub replicas: Option<u32>,
    /// Shell command that runs in the new image before the rollout, such as a migration
    #[arg(long, value_name = "COMMAND")]
    pub pre_deploy: Option<String>,
}

#[derive(Args)]
#[command(next_help_heading = "From Git (later deployments of the same URL keep these)")]
pub struct GitOptions {
    /// Follow a repository, and deploy each new commit
    #[arg(long, value_name = "URL")]
    pub git: Option<String>,
    /// Branch to follow, or '' for the repository's default [default: '']
    #[arg(long, value_name = "NAME", requires = "git")]
    pub branch: Option<String>,
    /// File with a token or password for the repository, or - for standard input
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_token_file: Option<PathBuf>,
    /// User of that token [default: git]
    #[arg(long, value_name = "NAME", requires = "git_token_file")]
    pub git_user: Option<String>,
    /// Certificate of the Git server's own authority
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_ca: Option<PathBuf>,
    /// Private SSH key that may read the repository, such as a deploy key
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_key_file: Option<PathBuf>,
    /// The SSH server's keys, as in known_hosts [default: the first key that it shows]
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_known_hosts: Option<PathBuf>,
    /// Time between two looks for a new commit; 0 leaves it to the webhook [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live, requires = "git")]
    pub poll: Option<u32>,
    /// Make a new secret for the repository's webhook, and print it
    #[arg(long, requires = "git")]
    pub webhook: bool,
    /// File with the webhook's secret, such as GitLab's signing token, or - for standard input
    #[arg(long, value_name = "FILE", requires = "git", conflicts_with = "webhook")]
    pub webhook_secret_file: Option<PathBuf>,
}

/// The path and the name in `NAME:PATH`.
fn volume(text: &str) -> Result<(String, String), String> {
    let (name, path) = text.split_once(':').unwrap_or_default();
    let path = path.trim_end_matches('/');
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    match is_name && path.starts_with('/') && !path.contains(':') {
        true => Ok((path.to_owned(), name.to_owned())),
        false => {
            Err("write NAME:PATH, such as data:/data; other mounts need a Compose file".into())
        }
    }
}

/// Options of `dockerfile`.
#[derive(Args)]
pub struct DockerfileOptions {
    /// Directory with the source code
    #[arg(value_name = "DIR", default_value = ".")]
    pub directory: PathBuf,
    /// Keep it in DIR as Dockerfile and Dockerfile.dockerignore, which deployments then use
    #[arg(long)]
    pub write: bool,
    /// The stack whose volumes and language version it keeps [default: that of the directory]
    #[arg(long, short = 'p', value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `rollback`.
#[derive(Args)]
pub struct RollbackOptions {
    /// The stack [default: that of this directory]
    pub stack: Option<String>,
    /// Number of the deployment [default: the last good one with another version]
    #[arg(long, value_name = "NUMBER", value_parser = number::<u32>)]
    pub to: Option<u32>,
    /// Also go back to that deployment's variables and domains
    #[arg(long)]
    pub exact: bool,
    /// Also restore the volumes from before the pre-deploy steps that have run since, or from
    /// before this deployment, with the version that ran then. Later writes stay only in a copy,
    /// for 7 days
    #[arg(long, value_name = "NUMBER", require_equals = true, value_parser = number::<u32>)]
    pub restore_data: Option<Option<u32>>,
    #[command(flatten)]
    pub plan: PlanOptions,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `stack`.
#[derive(Args)]
pub struct StackOptions {
    #[command(subcommand)]
    pub command: StackCommand,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Subcommand)]
pub enum StackCommand {
    /// List the stacks
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon stack ls")]
    Ls {
        /// List those of all namespaces
        #[arg(long, short = 'A')]
        all_namespaces: bool,
    },
    /// Show a stack's state, source and files, and the names of its variables
    #[command(
        after_help = "Examples:\n  pontoon stack show shop\n  pontoon stack show shop -o yaml     with all values"
    )]
    Show {
        /// The stack
        stack: String,
    },
    /// List the deployments of a stack
    #[command(after_help = "Examples:\n  pontoon stack history shop")]
    History {
        /// The stack
        stack: String,
    },
    /// Print the plan and the log of a deployment, and the log of the newest commit's build
    #[command(after_help = "Examples:\n  pontoon stack logs shop\n  pontoon stack logs shop 7")]
    Logs {
        /// The stack
        stack: String,
        /// The deployment [default: the newest]
        #[arg(value_parser = number::<u32>)]
        number: Option<u32>,
    },
    /// List the previews of a stack, or choose which branches get one
    #[command(
        after_help = "Examples:\n  pontoon stack previews shop --domain preview.example.com --branches 'feat/*'\n  pontoon stack previews shop --copy-volumes --inherit DB_PASSWORD\n  pontoon stack previews shop\n  pontoon stack previews shop --off"
    )]
    Previews(PreviewsOptions),
    /// Set variables, and deploy the stack with them
    #[command(
        after_help = "Examples:\n  pontoon stack set shop MODE=live\n  TOKEN=… pontoon stack set shop TOKEN"
    )]
    Set {
        /// The stack
        stack: String,
        /// The variables; one without a value has that of the shell
        #[arg(required = true, value_name = "NAME[=VALUE]", value_parser = variable)]
        variables: Vec<(String, String)>,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Remove variables, and deploy the stack without them
    #[command(after_help = "Examples:\n  pontoon stack unset shop MODE")]
    Unset {
        /// The stack
        stack: String,
        /// The variables
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Serve a service at a host name, with HTTPS; later deployments keep the domain
    #[command(
        after_help = "Examples:\n  pontoon stack domain shop shop.example.com web:8000\n  pontoon stack domain shop shop.example.com --remove"
    )]
    Domain {
        /// The stack
        stack: String,
        /// The host name
        #[arg(value_parser = host_name)]
        host: String,
        /// A service of the Compose file, and the port of its containers
        #[arg(value_name = "SERVICE:PORT", required_unless_present = "remove", value_parser = domain_target)]
        target: Option<DomainTarget>,
        /// Remove the domain
        #[arg(long, conflicts_with = "target")]
        remove: bool,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Deploy a stack again; one that follows a branch builds the newest commit first
    #[command(after_help = "Examples:\n  pontoon stack redeploy shop")]
    Redeploy {
        /// The stack
        stack: String,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Put back the services that were removed or changed by hand, as the last good deployment had them
    #[command(after_help = "Examples:\n  pontoon stack restore shop")]
    Restore {
        /// The stack
        stack: String,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Stop a stack's tasks whenever its sites are idle; the next request starts them
    #[command(after_help = "Examples:\n  pontoon stack sleep staging --after 30m\n  \
                            pontoon stack sleep staging --never")]
    Sleep {
        /// The stack
        stack: String,
        /// The time without a request, from 3s to 7d
        #[arg(long, value_name = "DURATION", value_parser = idle_time)]
        #[arg(required_unless_present = "never")]
        after: Option<u32>,
        /// Keep the stack awake
        #[arg(long, conflicts_with = "after")]
        never: bool,
    },
    /// Wake a sleeping stack, as a request does
    #[command(after_help = "Examples:\n  pontoon stack wake staging")]
    Wake {
        /// The stack
        stack: String,
    },
    /// Stop all tasks of a stack; its volumes, variables and domains stay
    #[command(after_help = "Examples:\n  pontoon stack stop shop")]
    Stop {
        /// The stack
        stack: String,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Start a stopped stack
    #[command(after_help = "Examples:\n  pontoon stack start shop")]
    Start {
        /// The stack
        stack: String,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Let a stack use something besides its own objects, which approves a commit that waits for it
    #[command(
        after_help = "Examples:\n  pontoon stack grant shop domain=www.example.com network=db_default\n  pontoon stack grant shop 'domain=*' 'port=*'\n\nThe kinds are domain, port, volume, network, secret, config, service, image, host-path, host-port, device, capability and privilege."
    )]
    Grant {
        /// The stack
        stack: String,
        /// The grants
        #[arg(required = true, value_name = "KIND=VALUE")]
        grants: Vec<Grant>,
    },
    /// Take back grants that the stack's version does not need
    #[command(after_help = "Examples:\n  pontoon stack revoke shop host-path=/srv/shop")]
    Revoke {
        /// The stack
        stack: String,
        /// The grants, as `stack show` lists them
        #[arg(required = true, value_name = "KIND=VALUE")]
        grants: Vec<Grant>,
    },
    /// Stop following a branch; the stack keeps running
    #[command(after_help = "Examples:\n  pontoon stack unfollow shop")]
    Unfollow {
        /// The stack
        stack: String,
    },
    /// Remove a stack with its services, history and builds; volumes stay
    #[command(after_help = "Examples:\n  pontoon stack rm shop")]
    Rm {
        /// The stack
        stack: String,
    },
}

pub(super) fn domain_target(text: &str) -> Result<DomainTarget, String> {
    let parts = text.rsplit_once(':').filter(|(service, _)| !service.is_empty());
    let target = parts.and_then(|(service, port)| {
        Some(DomainTarget { service: service.to_owned(), port: port_number(port)? })
    });
    target.ok_or_else(|| format!("{text:?} is not SERVICE:PORT, such as web:8000"))
}

#[derive(Args)]
pub struct TemplateOptions {
    #[command(subcommand)]
    pub command: TemplateCommand,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Subcommand)]
pub enum TemplateCommand {
    /// List the templates
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon template ls")]
    Ls,
    /// Print a template's Compose file
    #[command(after_help = "Examples:\n  pontoon template show postgres > compose.yaml")]
    Show {
        /// The template
        name: String,
    },
    /// Copy the files NAME.yaml of a directory or repository into the cluster; again to update them
    #[command(
        after_help = "Examples:\n  pontoon template add ./templates\n  pontoon template add https://git.example.com/me/templates.git"
    )]
    Add {
        /// A directory, or a repository that the manager can read without a login
        #[arg(value_name = "DIR|URL")]
        source: String,
        /// Name of the source [default: that of the directory or repository]
        #[arg(long)]
        name: Option<String>,
    },
    /// Remove the templates of a source; their stacks stay
    #[command(after_help = "Examples:\n  pontoon template rm templates")]
    Rm {
        /// The source, as `template ls` names it
        source: String,
    },
}

#[derive(Args)]
pub struct RegistryOptions {
    #[command(subcommand)]
    pub command: RegistryCommand,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Subcommand)]
pub enum RegistryCommand {
    /// List the logins, without their passwords
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon registry ls")]
    Ls,
    /// Store a login, with which the namespace's stacks pull and build
    #[command(
        after_help = "Examples:\n  pontoon registry login ghcr.io --username ci --password-stdin < token.txt"
    )]
    Login {
        /// The registry; docker.io is Docker Hub
        #[arg(value_name = "HOST[:PORT][/PATH]")]
        registry: String,
        /// User at the registry
        #[arg(long, short, value_name = "NAME")]
        username: String,
        /// Read the password or token from standard input
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// Remove a login
    #[command(after_help = "Examples:\n  pontoon registry logout ghcr.io")]
    Logout {
        /// The registry, as `registry ls` names it
        registry: String,
    },
}
