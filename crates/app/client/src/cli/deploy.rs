//! Options of `deploy`, `rollback`, `template` and `registry`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use pontoon_model::grant::Grant;

use super::cluster::ClusterChoice;
use super::namespace::NamespaceChoice;
use super::values::{host_name, number, replicas, time_to_live, variable};
use super::{Confirm, StackArgument, StackChoice};

/// What a command does with the plan of its deployment.
#[derive(Args, Clone, Copy)]
#[command(
    mut_arg("dry_run", |option| option.help("Show the plan without deploying")),
    mut_arg("yes", |option| option.help(
        "Allow destructive changes to this stack, such as detaching a volume that contains data"
    ))
)]
pub struct PlanOptions {
    #[command(flatten)]
    pub confirm: Confirm,
    /// Show the full build and deploy logs. This is the default when the output is piped
    #[arg(long)]
    pub verbose: bool,
}

impl std::ops::Deref for PlanOptions {
    type Target = Confirm;

    fn deref(&self) -> &Confirm {
        &self.confirm
    }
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
    Memory,
    Cpus,
    PreDeploy,
    Procfile,
    StopGracePeriod,
    HealthPath,
    Dockerfile,
    Target,
    Volume,
    Network,
    Args,
}

/// Options of `deploy`.
#[derive(Args)]
pub struct DeployOptions {
    /// Directory with a Compose file, Dockerfile or source code. With --git, this is a path in the
    /// repository [default: .]
    #[arg(value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// Stack name [default: the name in the Compose file, or the directory, repository or image
    /// name]
    #[arg(id = "stack", long = "stack", short = 's', value_name = "STACK")]
    #[arg(visible_aliases = ["name", "project-name"], visible_short_alias = 'p')]
    pub name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    /// Deploy a template from `pontoon template ls` instead of a directory. Use --host to set the
    /// domain
    #[arg(long, short, value_name = "NAME", conflicts_with_all = ["directory", "file", "profile", "env_file", "no_cache", "pull", "git", "port", "publish", "replicas", "memory", "cpus", "pre_deploy", "health_path", "image", "dockerfile", "target", "volume", "build_arg", "reset"])]
    pub template: Option<String>,
    /// Deploy to this preview environment. Run `pontoon preview enable` first
    #[arg(long, value_name = "NAME", conflicts_with_all = ["git", "template"])]
    pub preview: Option<String>,
    /// Compose file, relative to DIR. Saved for later deploys (repeatable) [default: compose.yaml]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Enable a Compose profile. Saved for later deploys (repeatable)
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Set an environment variable. Saved for later deploys (repeatable)
    #[arg(long, short, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Env file, relative to DIR. Saved for later deploys (repeatable) [default: .env, for a
    /// Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Set a build argument for all builds. Saved for later deploys (repeatable)
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub build_arg: Vec<(String, String)>,
    /// Clear a saved option. Use `--reset shell` to clear environment variables saved from your
    /// shell (repeatable)
    #[arg(long, value_name = "OPTION", value_delimiter = ',')]
    pub reset: Vec<KeptOption>,
    /// Give the stack an extra permission. For example, 'domain=*.example.com' lets later commits
    /// add subdomains of example.com (repeatable)
    #[arg(long, value_name = "KIND=VALUE")]
    pub grant: Vec<Grant>,
    /// Give the cluster read access to a file or directory outside your project (repeatable)
    #[arg(long, value_name = "PATH", conflicts_with_all = ["git", "template"])]
    pub allow_path: Vec<PathBuf>,
    /// Don't copy your `docker login` credentials to the cluster. By default, the credentials for
    /// your images are saved in the namespace
    #[arg(long)]
    pub no_registry_auth: bool,
    /// Overwrite this mounted file or directory on the server with your local version. Changes made
    /// by your services are replaced
    #[arg(long, value_name = "PATH", conflicts_with_all = ["git", "template", "image"])]
    pub overwrite: Vec<String>,
    /// Don't use the build cache
    #[arg(long, conflicts_with = "git")]
    pub no_cache: bool,
    /// Pull the base images, even if the manager has them
    #[arg(long, conflicts_with = "git")]
    pub pull: bool,
    /// How long to wait for services to start. Saved for later deploys [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub timeout: Option<u32>,
    /// Return as soon as the cluster has the new version, without waiting for the rollout
    #[arg(long, short)]
    pub detach: bool,
    /// Don't request the app's URLs from this computer after the deploy
    #[arg(long)]
    pub no_site_check: bool,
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
#[command(next_help_heading = "Without a Compose file (saved for later deploys)")]
pub struct AppOptions {
    /// Deploy this image instead of building from source
    #[arg(long, value_name = "IMAGE", value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["directory", "file", "profile", "no_cache", "pull", "git", "dockerfile", "target", "build_arg"])]
    pub image: Option<String>,
    /// Dockerfile to build, relative to DIR. Any Compose file is ignored [default: Dockerfile]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "profile"])]
    pub dockerfile: Option<String>,
    /// Dockerfile stage to build [default: the last stage]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Store this container path in a persistent volume (repeatable)
    #[arg(long, value_name = "NAME:PATH", value_parser = volume)]
    pub volume: Vec<(String, String)>,
    /// Join an existing network, such as db_default to reach the services of the stack db
    /// (repeatable)
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub network: Vec<String>,
    /// Serve the app on this domain, with HTTPS (repeatable)
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    pub host: Vec<String>,
    /// Port your app listens on [default: EXPOSE in the Dockerfile]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Port to publish on all nodes. Use 0 to stop publishing a port. By default, an app without a
    /// domain gets a free port
    #[arg(long, value_name = "PORT", value_parser = number::<u16>)]
    pub publish: Option<u16>,
    /// Number of replicas [default: 1]
    #[arg(long, value_name = "COUNT", value_parser = replicas)]
    pub replicas: Option<u32>,
    /// Memory limit for each replica, such as 512M or 2G [default: no limit]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// CPU limit for each replica, such as 0.5 or 2 [default: no limit]
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    /// Shell command to run in the new image before the rollout, such as a database migration
    #[arg(long, value_name = "COMMAND")]
    pub pre_deploy: Option<String>,
    /// Run the Procfile's release command and workers. This is the default for a new stack without
    /// its own Dockerfile
    #[arg(long, conflicts_with = "image")]
    pub procfile: bool,
    /// Run only the web process
    #[arg(long, conflicts_with = "procfile")]
    pub no_procfile: bool,
    /// How long your app has to exit after SIGTERM before it is killed, up to 1h [default: 30s with
    /// a Procfile, otherwise 10s]
    #[arg(long, value_name = "DURATION", value_parser = grace_period)]
    pub stop_grace_period: Option<u32>,
    /// Path that must return 2xx or 3xx for a deploy to succeed, such as /up. Use `none` to accept
    /// any response [default: / must not respond worse than before]
    #[arg(long, value_name = "PATH", value_parser = health_path)]
    pub health_path: Option<String>,
    /// Arguments for the program of --image [default: the image's CMD]
    #[arg(last = true, value_name = "ARGUMENT", conflicts_with_all = ["git", "template"])]
    pub args: Vec<String>,
}

#[derive(Args)]
#[command(next_help_heading = "From Git (saved for later deploys of the same URL)")]
pub struct GitOptions {
    /// Deploy from a Git repository, and redeploy on every new commit
    #[arg(long, value_name = "URL")]
    pub git: Option<String>,
    /// Branch to deploy, or '' for the default branch [default: '']
    #[arg(long, value_name = "NAME", requires = "git")]
    pub branch: Option<String>,
    /// File with a token or password for the repository, or - for standard input
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_token_file: Option<PathBuf>,
    /// Username for the token [default: git]
    #[arg(long, value_name = "NAME", requires = "git_token_file")]
    pub git_user: Option<String>,
    /// CA certificate, if your Git host uses a private CA
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_ca: Option<PathBuf>,
    /// SSH private key with read access to the repository, such as a deploy key
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_key_file: Option<PathBuf>,
    /// SSH host keys, in known_hosts format [default: trust the first key seen]
    #[arg(long, value_name = "FILE", requires = "git")]
    pub git_known_hosts: Option<PathBuf>,
    /// How often to check for new commits, or 0 to rely on the webhook [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live, requires = "git")]
    pub poll: Option<u32>,
    /// Generate and print a new webhook secret for the repository
    #[arg(long, requires = "git")]
    pub webhook: bool,
    /// File with the webhook's secret, such as GitLab's signing token, or - for standard input
    #[arg(long, value_name = "FILE", requires = "git", conflicts_with = "webhook")]
    pub webhook_secret_file: Option<PathBuf>,
}

fn grace_period(text: &str) -> Result<u32, &'static str> {
    const SECONDS_MAX: u32 = 3600;
    let seconds = time_to_live(text).ok().filter(|seconds| *seconds <= SECONDS_MAX);
    seconds.ok_or("expected a duration of up to 1h, such as 90s or 5m")
}

/// The path and the name in `NAME:PATH`.
fn volume(text: &str) -> Result<(String, String), String> {
    let (name, path) = text.split_once(':').unwrap_or_default();
    let path = path.trim_end_matches('/');
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    match is_name && path.starts_with('/') && !path.contains(':') {
        true => Ok((path.to_owned(), name.to_owned())),
        false => Err("expected NAME:PATH, such as data:/data; for other kinds of mounts, use a \
                 Compose file"
            .into()),
    }
}

/// A URL path of up to 200 characters, or `none`.
fn health_path(text: &str) -> Result<String, &'static str> {
    let is_path = text.starts_with('/')
        && text.len() <= 200
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~%?&=:@+,".contains(c));
    if is_path || text == "none" {
        return Ok(text.to_owned());
    }
    Err("expected a URL path of up to 200 characters, such as /up, or `none`")
}

/// Options of `dockerfile`.
#[derive(Args)]
pub struct DockerfileOptions {
    /// Directory with the source code
    #[arg(value_name = "DIR", default_value = ".")]
    pub directory: PathBuf,
    /// Save Dockerfile and Dockerfile.dockerignore in DIR. Later deploys use these files
    #[arg(long)]
    pub write: bool,
    /// Get a commented Dockerfile to edit, for a project that Pontoon can't build by itself. This
    /// doesn't need a cluster
    #[arg(long, conflicts_with = "stack")]
    pub starter: bool,
    /// Deployed stack to generate the Dockerfile for. The stack's volumes and language version are
    /// reused [default: the directory's stack]
    #[arg(id = "stack", long = "stack", short = 's', value_name = "STACK")]
    #[arg(visible_alias = "name", visible_short_alias = 'p')]
    pub name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `rollback`.
#[derive(Args)]
pub struct RollbackOptions {
    #[command(flatten)]
    pub argument: StackArgument,
    /// Deployment number to roll back to [default: the last successful deployment of a different
    /// version]
    #[arg(long, value_name = "NUMBER", value_parser = number::<u32>)]
    pub to: Option<u32>,
    /// Also roll back environment variables and domains
    #[arg(long)]
    pub exact: bool,
    /// Also roll back your data. Volumes are restored from a snapshot, which undoes the image
    /// updates and pre-deploy commands (such as migrations) of later deployments. Pass a number,
    /// such as --restore-data=8, to get the data and app version from just before deployment 8.
    /// Your current data is replaced, and kept as a snapshot for 7 days
    #[arg(long, value_name = "NUMBER", require_equals = true, value_parser = number::<u32>)]
    pub restore_data: Option<Option<u32>>,
    #[command(flatten)]
    pub plan: PlanOptions,
    #[command(flatten)]
    pub choice: StackChoice,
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
    /// List or search the templates
    #[command(
        visible_aliases = ["list", "search"],
        after_help = "Examples:\n  pontoon template ls\n  pontoon template ls web analytics"
    )]
    Ls {
        /// Only list templates that have all these words in their name, description or tags
        #[arg(value_name = "WORD")]
        words: Vec<String>,
    },
    /// Print a template's Compose file
    #[command(after_help = "Examples:\n  pontoon template show postgres > compose.yaml")]
    Show {
        /// Template name
        name: String,
    },
    /// Add templates (NAME.yaml files, or a catalog in Dokploy's format) from a directory or
    /// repository. Run the command again to update them
    #[command(
        after_help = "Examples:\n  pontoon template add ./templates\n  pontoon template add https://git.example.com/me/templates.git\n  pontoon template add https://github.com/Dokploy/templates --name dokploy"
    )]
    Add {
        /// Directory or Git repository. A repository must be readable from the manager without
        /// credentials
        #[arg(value_name = "DIR|URL")]
        source: String,
        /// Source name [default: the directory or repository name]
        #[arg(long)]
        name: Option<String>,
    },
    /// Remove the templates added from a directory or repository. Deployed stacks are kept
    #[command(after_help = "Examples:\n  pontoon template rm templates")]
    Rm {
        /// Source name, as listed by `template ls`
        source: String,
        #[command(flatten)]
        confirm: Confirm,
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
    /// List registry credentials, without passwords
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon registry ls")]
    Ls,
    /// Save registry credentials for image pulls and builds in this namespace
    #[command(
        after_help = "Examples:\n  pontoon registry login ghcr.io --username ci --password-stdin < token.txt"
    )]
    Login {
        /// Registry to log in to. Use docker.io for Docker Hub
        #[arg(value_name = "HOST[:PORT][/PATH]")]
        registry: String,
        /// Registry username
        #[arg(long, short, value_name = "NAME")]
        username: String,
        /// Read the password or token from standard input
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// Remove registry credentials
    #[command(after_help = "Examples:\n  pontoon registry logout ghcr.io")]
    Logout {
        /// Registry name, as listed by `registry ls`
        registry: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}
