//! Options of `stack`.

use clap::{Args, Subcommand};
use pontoon_model::grant::Grant;

use super::values::{idle_time, number};
use super::{Confirm, PlanOptions, StackArgument, StackChoice};
use crate::output::UsageError;

/// Options of `stack`.
#[derive(Args)]
pub struct StackOptions {
    #[command(subcommand)]
    pub command: StackCommand,
    #[command(flatten)]
    pub choice: StackChoice,
}

#[derive(Subcommand)]
pub enum StackCommand {
    /// List the stacks
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon stack ls")]
    Ls {
        /// List stacks in all namespaces
        #[arg(long, short = 'A')]
        all_namespaces: bool,
    },
    /// Show a stack's status, source, files and environment variable names
    #[command(
        after_help = "Examples:\n  pontoon stack show shop\n  pontoon stack show shop -o yaml     includes all values"
    )]
    Show {
        #[command(flatten)]
        argument: StackArgument,
    },
    /// Show a stack's deployment history
    #[command(after_help = "Examples:\n  pontoon stack history shop")]
    History {
        #[command(flatten)]
        argument: StackArgument,
    },
    /// Show a deployment's plan and log, and the build log for the latest commit
    #[command(after_help = "Examples:\n  pontoon stack logs shop\n  pontoon stack logs shop 7")]
    Logs {
        #[command(flatten)]
        argument: StackArgument,
        /// Deployment number [default: the latest]
        #[arg(value_parser = number::<u32>)]
        number: Option<u32>,
    },
    /// Redeploy a stack. If it deploys from Git, the latest commit is built first
    #[command(after_help = "Examples:\n  pontoon stack redeploy shop")]
    Redeploy {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Undo manual changes to services, so that they match the last successful deployment
    #[command(after_help = "Examples:\n  pontoon stack reset shop")]
    Reset {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Scale a stack to zero when it's idle, and start it on the next request
    #[command(after_help = "Examples:\n  pontoon stack sleep staging --after 30m\n  \
                            pontoon stack sleep staging --never")]
    Sleep {
        #[command(flatten)]
        argument: StackArgument,
        /// Idle time before the stack goes to sleep, from 3s to 7d
        #[arg(long, value_name = "DURATION", value_parser = idle_time)]
        #[arg(required_unless_present = "never")]
        after: Option<u32>,
        /// Keep the stack awake
        #[arg(long, conflicts_with = "after")]
        never: bool,
    },
    /// Wake a sleeping stack without waiting for a request
    #[command(after_help = "Examples:\n  pontoon stack wake staging")]
    Wake {
        #[command(flatten)]
        argument: StackArgument,
    },
    /// Stop all replicas in a stack. Volumes, environment variables and domains are kept
    #[command(after_help = "Examples:\n  pontoon stack stop shop")]
    Stop {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Start a stopped stack
    #[command(after_help = "Examples:\n  pontoon stack start shop")]
    Start {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Let a stack use a domain, port or other resource, and deploy any commit that was waiting for
    /// this permission
    #[command(
        after_help = "Examples:\n  pontoon stack grant shop domain=www.example.com network=db_default\n  pontoon stack grant shop 'domain=*' 'port=*'\n\nThe kinds are domain, port, volume, network, secret, config, service, database, image, host-path, host-port, device, capability and privilege."
    )]
    Grant(GrantWords),
    /// Remove permissions (grants) that a stack no longer uses
    #[command(after_help = "Examples:\n  pontoon stack revoke shop host-path=/srv/shop")]
    Revoke(GrantWords),
    /// Stop deploying from Git automatically. The stack keeps running
    #[command(after_help = "Examples:\n  pontoon stack unfollow shop")]
    Unfollow {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Remove a stack, including its services, history and builds. Volumes and variables are kept
    #[command(after_help = "Examples:\n  pontoon stack rm shop")]
    Rm {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        confirm: Confirm,
    },
}

// clap can't tell an optional argument from the first of a list, but only grants have a `=`.
#[derive(Args)]
pub struct GrantWords {
    /// Permissions, as `stack show` lists them. The stack's name can come first
    #[arg(required = true, value_name = "KIND=VALUE")]
    words: Vec<String>,
}

impl GrantWords {
    /// Splits the stack's name from the grants.
    ///
    /// # Errors
    /// If a grant is invalid, or there is none.
    pub fn parse(&self) -> Result<(StackArgument, Vec<Grant>), UsageError> {
        let (name, grants) = match self.words.split_first() {
            Some((first, rest)) if !first.contains('=') && !rest.is_empty() => {
                (Some(first.clone()), rest)
            }
            _ => (None, &self.words[..]),
        };
        let parse = |word: &String| {
            word.parse::<Grant>()
                .map_err(|why| UsageError(format!("invalid grant {word:?}: {why}")))
        };
        Ok((StackArgument { name }, grants.iter().map(parse).collect::<Result<_, _>>()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_may_follow_the_name_of_their_stack() {
        let parse = |line: &str| {
            let words = GrantWords { words: line.split(' ').map(str::to_owned).collect() };
            words.parse().ok().map(|(argument, grants)| (argument.name, grants.len()))
        };
        assert_eq!(parse("shop port=80"), Some((Some("shop".to_owned()), 1)));
        assert_eq!(parse("port=80 port=81"), Some((None, 2)));
        assert_eq!([parse("shop"), parse("port=80 shop")], [None, None]);
    }
}
