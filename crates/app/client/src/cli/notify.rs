//! Options of `notify`, `problems` and `changes`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use jiff::Timestamp;

use super::ClusterChoice;
use super::values::{past, time_to_live};

#[derive(Args)]
pub struct HistoryOptions {
    /// An app, stack, host, volume or node [default: all]
    pub name: Option<String>,
    /// Namespace [default: all, and the nodes]
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// How far to go back, such as 7d, or a time [default: problems that are open, changes of 24h]
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub since: Option<Timestamp>,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Args)]
pub struct NotifyOptions {
    #[command(subcommand)]
    pub command: NotifyCommand,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

#[derive(Subcommand)]
pub enum NotifyCommand {
    /// Send a test message, and keep the channel if that arrives; replaces one of the same name
    #[command(
        after_help = "Examples:\n  pontoon notify add slack https://hooks.slack.com/services/…\n  pontoon notify add email smtp://mail.example.com --to me@example.com --user me --token-file password.txt\n  pontoon notify add telegram --to 123456 --token-file bot.txt\n  pontoon notify add webhook https://example.com/hook -n shop --logs\n  pontoon notify add heartbeat https://example.com/ping --every 5m"
    )]
    Add(NewChannel),
    /// List the channels with their state, and the silences
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon notify ls")]
    Ls {
        /// Only those of this namespace [default: all]
        #[arg(long, short)]
        namespace: Option<String>,
    },
    /// Send a test message
    #[command(after_help = "Examples:\n  pontoon notify test slack")]
    Test(ChannelName),
    /// Remove a channel
    #[command(after_help = "Examples:\n  pontoon notify rm slack")]
    Rm(ChannelName),
    /// Hold back messages for a time; what is still wrong at its end is told then
    #[command(
        after_help = "Examples:\n  pontoon notify silence cart -n shop --for 7d\n  pontoon notify silence --for 1h --comment upgrade     everything"
    )]
    Silence {
        #[command(flatten)]
        subject: SilenceSubject,
        /// How long, such as 2h or 7d
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = time_to_live)]
        seconds: u32,
        /// Why, for others
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// End a silence
    #[command(after_help = "Examples:\n  pontoon notify unsilence cart -n shop")]
    Unsilence(SilenceSubject),
}

#[derive(Args)]
pub struct ChannelName {
    /// The channel
    pub name: String,
    /// Its namespace [default: it is the cluster's]
    #[arg(long, short)]
    pub namespace: Option<String>,
}

#[derive(Args)]
pub struct SilenceSubject {
    /// An app, stack, host, volume or node [default: all]
    pub name: Option<String>,
    /// Namespace [default: all, and the nodes]
    #[arg(long, short)]
    pub namespace: Option<String>,
}

#[derive(Args)]
pub struct NewChannel {
    /// The service
    #[arg(value_name = "TYPE", value_parser = ["webhook", "email", "ntfy", "slack", "discord", "telegram", "alertmanager", "heartbeat"])]
    pub kind: String,
    /// Its address, or - to read that from standard input; for email smtp://, smtps:// or, without
    /// TLS, smtp+plain://
    pub url: Option<String>,
    /// Name of the channel [default: its type]
    #[arg(long)]
    pub name: Option<String>,
    /// Tell it only of this namespace [default: of the whole cluster]
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// E-mail addresses with commas between them, or Telegram's chat
    #[arg(long, value_name = "RECIPIENTS", allow_negative_numbers = true)]
    pub to: Option<String>,
    /// Sender of e-mail [default: the user if that is an address, or else the first recipient]
    #[arg(long, value_name = "ADDRESS")]
    pub from: Option<String>,
    /// User whose password the token is
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// File with a token or password, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// PEM file with the server's CA [default: those of the manager]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Add the last lines of a failing container's log to its message
    #[arg(long)]
    pub logs: bool,
    /// Also send a message when a deployment of a stack is live
    #[arg(long)]
    pub deployments: bool,
    /// Time between two heartbeats [default: 1m]
    #[arg(long, value_name = "TIME")]
    pub every: Option<String>,
    /// Keep the channel without a test message
    #[arg(long)]
    pub no_test: bool,
}
