//! Options of `notify`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClusterChoice;
use super::Confirm;
use super::StackChoice;
use super::values::time_to_live;

#[derive(Args)]
pub struct NotifyOptions {
    #[command(subcommand)]
    pub command: NotifyCommand,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Subcommand)]
pub enum NotifyCommand {
    /// Add an alert channel, or change the options that you pass. The channel is only saved if a
    /// test message is delivered
    #[command(
        after_help = "Examples:\n  pontoon notify add slack https://hooks.slack.com/services/…\n  pontoon notify add email smtp://mail.example.com --to me@example.com --user me --token-file password.txt\n  pontoon notify add telegram --to 123456 --token-file bot.txt\n  pontoon notify add webhook https://example.com/hook -n shop --logs\n  pontoon notify add heartbeat https://example.com/ping --every 5m"
    )]
    Add(NewChannel),
    /// List alert channels, their status, and silences
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon notify ls")]
    Ls {
        /// Only list this namespace [default: all]
        #[arg(long, short)]
        namespace: Option<String>,
    },
    /// Send a test alert
    #[command(after_help = "Examples:\n  pontoon notify test slack")]
    Test(ChannelName),
    /// Remove an alert channel
    #[command(after_help = "Examples:\n  pontoon notify rm slack")]
    Rm {
        #[command(flatten)]
        channel: ChannelName,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Mute alerts for a while. When the silence ends, you get alerts for any open problems
    #[command(
        after_help = "Examples:\n  pontoon notify silence cart -n shop --for 7d\n  pontoon notify silence --all --for 1h --comment upgrade"
    )]
    Silence {
        /// How long to mute alerts, such as 2h or 7d
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = time_to_live)]
        seconds: u32,
        /// Reason for the silence, shown to other users
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
        #[command(flatten)]
        subject: SilenceSubject,
    },
    /// End a silence
    #[command(after_help = "Examples:\n  pontoon notify unsilence cart -n shop")]
    Unsilence(SilenceSubject),
}

#[derive(Args)]
pub struct ChannelName {
    /// Channel name
    pub name: String,
    /// The channel's namespace [default: a cluster-wide channel]
    #[arg(long, short)]
    pub namespace: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("namespace", |option| option.help("Namespace [default: all namespaces and nodes]")))]
pub struct SilenceSubject {
    /// An app, service, stack, host, volume or node [default: the current directory's stack, or
    /// everything outside of a project]
    pub name: Option<String>,
    /// All alerts, even in a project's directory
    #[arg(long, conflicts_with_all = ["name", "stack"])]
    pub all: bool,
    #[command(flatten)]
    pub choice: StackChoice,
}

#[derive(Args)]
pub struct NewChannel {
    /// Channel type
    #[arg(value_name = "TYPE", value_parser = ["webhook", "email", "ntfy", "slack", "discord", "telegram", "alertmanager", "heartbeat"])]
    pub kind: String,
    /// URL to send alerts to, or - to read it from standard input. For email, use smtp://, smtps://
    /// or smtp+plain:// (no TLS)
    pub url: Option<String>,
    /// Channel name [default: the channel type]
    #[arg(long)]
    pub name: Option<String>,
    /// Only send alerts for this namespace [default: the whole cluster]
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Comma-separated email addresses, or a Telegram chat ID
    #[arg(long, value_name = "RECIPIENTS", allow_negative_numbers = true)]
    pub to: Option<String>,
    /// Email sender [default: the username if it's an email address, otherwise the first recipient]
    #[arg(long, value_name = "ADDRESS")]
    pub from: Option<String>,
    /// Username to log in with. The token is used as the password
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// File with a token or password, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// PEM file with the server's CA certificate [default: the manager's trusted CAs]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Include the failing container's last log lines in alerts
    #[arg(long)]
    pub logs: bool,
    /// Also send a message when a deployment goes live
    #[arg(long)]
    pub deployments: bool,
    /// Heartbeat interval [default: 1m]
    #[arg(long, value_name = "TIME")]
    pub every: Option<String>,
    /// Clear a saved option of an existing channel (repeatable)
    #[arg(long, value_name = "OPTION", value_delimiter = ',', value_parser = ["to", "from", "user", "token-file", "ca", "logs", "deployments", "every"])]
    pub reset: Vec<String>,
    /// Save the channel without sending a test message
    #[arg(long)]
    pub no_test: bool,
}
