//! Options of the everyday commands, which default to the stack of the current directory.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::confirm::Confirm;
use super::deploy::PlanOptions;
use super::previews::PreviewChanges;
use super::stack_choice::StackChoice;
use super::values::{replicas, variable};

#[derive(Subcommand)]
pub enum EnvCommand {
    /// List the stack's environment variables
    #[command(
        name = "ls",
        visible_alias = "list",
        after_help = "Examples:\n  pontoon env ls --show-values\n  pontoon env ls DATABASE_URL"
    )]
    #[command(alias = "get")]
    List {
        /// Print only this variable's value
        #[arg(conflicts_with = "removed")]
        name: Option<String>,
        /// Also print the values, which may be secret
        #[arg(long)]
        show_values: bool,
        /// List the variables that were kept when a stack with this name was removed
        #[arg(long)]
        removed: bool,
    },
    /// Set environment variables, and redeploy without a build
    #[command(
        after_help = "Examples:\n  pontoon env set LOG_LEVEL=debug\n  pontoon env set API_TOKEN          takes the value from your shell"
    )]
    Set {
        /// Variables to set. Leave out a value to take it from your shell
        #[arg(required = true, value_name = "NAME[=VALUE]", value_parser = variable)]
        variables: Vec<(String, String)>,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Remove environment variables, and redeploy without a build
    #[command(visible_alias = "rm", after_help = "Examples:\n  pontoon env unset LOG_LEVEL")]
    Unset {
        /// Variables to remove
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Set all the variables in an env file, and redeploy without a build
    #[command(
        after_help = "Examples:\n  pontoon env import .env.production\n  heroku config --json | pontoon env import"
    )]
    Import {
        /// File with NAME=VALUE lines or a JSON object, or - for standard input [default: a pipe]
        file: Option<PathBuf>,
        #[command(flatten)]
        plan: PlanOptions,
    },
}

#[derive(Args)]
pub struct ScaleOptions {
    /// Services to change, with their new replica counts. Leave out the name if the stack has only
    /// one service
    #[arg(value_name = "SERVICE[=COUNT]", value_parser = service_count)]
    pub services: Vec<(String, Option<u32>)>,
    /// Memory limit for each replica, such as 512M or 2G, or 0 to remove the limit
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// CPU limit for each replica, such as 0.5 or 2, or 0 to remove the limit
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    #[command(flatten)]
    pub plan: PlanOptions,
    #[command(flatten)]
    pub choice: StackChoice,
}

fn service_count(text: &str) -> Result<(String, Option<u32>), String> {
    match text.split_once('=') {
        Some((service, count)) => Ok((service.to_owned(), Some(replicas(count)?))),
        None if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            Ok((String::new(), Some(replicas(text)?)))
        }
        None => Ok((text.to_owned(), None)),
    }
}

#[derive(Args)]
pub struct RestartOptions {
    /// Services to restart [default: all]
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub services: Vec<String>,
    #[command(flatten)]
    pub plan: PlanOptions,
    #[command(flatten)]
    pub choice: StackChoice,
}

#[derive(Subcommand)]
pub enum PreviewCommand {
    /// List the stack's previews
    #[command(name = "ls", visible_alias = "list", after_help = "Examples:\n  pontoon preview ls")]
    List,
    /// Turn previews on, or change their settings
    #[command(
        after_help = "Examples:\n  pontoon preview enable --domain preview.example.com --branches 'feat/*'"
    )]
    Enable(PreviewChanges),
    /// Turn previews off, and delete all of them with their volumes
    #[command(after_help = "Examples:\n  pontoon preview disable")]
    Disable(Confirm),
    /// Delete a preview with its volumes
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  pontoon preview rm new-checkout"
    )]
    Rm {
        /// Name of the preview or its branch
        name: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Subcommand)]
pub enum MaintenanceCommand {
    /// Show a maintenance page to visitors; your services keep running
    #[command(after_help = "Examples:\n  pontoon maintenance on")]
    On(PlanOptions),
    /// Send visitors to your app again
    #[command(after_help = "Examples:\n  pontoon maintenance off")]
    Off(PlanOptions),
    /// Show whether maintenance mode is on
    #[command(after_help = "Examples:\n  pontoon maintenance status")]
    Status,
}

#[derive(Args)]
pub struct PromoteOptions {
    /// Stack whose images to deploy, such as your staging stack
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub source: String,
    /// Stack to deploy the images to [default: --stack, or the stack of the current directory]
    #[arg(long, value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    pub to: Option<String>,
    #[command(flatten)]
    pub plan: PlanOptions,
    #[command(flatten)]
    pub choice: StackChoice,
}
