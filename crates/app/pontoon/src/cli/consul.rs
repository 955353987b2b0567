//! Options of `kv` and `lock`.

use clap::{Args, Subcommand};
use pontoon_client::cli::Confirm;

/// Address and token for Consul's API.
#[derive(Args, Clone)]
pub(crate) struct ConsulApiOptions {
    /// Address of Consul's API
    #[arg(
        long,
        global = true,
        env = "CONSUL_HTTP_ADDR",
        hide_env_values = true,
        default_value = "127.0.0.1:8500",
        value_name = "ADDR"
    )]
    pub http_addr: String,
    /// ACL token
    #[arg(long, global = true, env = "CONSUL_HTTP_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
}

/// Options of `kv`.
#[derive(Args)]
pub(crate) struct KvOptions {
    #[command(flatten)]
    pub api: ConsulApiOptions,
    #[command(subcommand)]
    pub command: KvCommand,
}

/// Commands on keys.
#[derive(Subcommand)]
pub(crate) enum KvCommand {
    /// Print a value
    #[command(
        after_help = "Examples:\n  pontoon kv get app/color\n  pontoon kv get --detailed app/color\n  pontoon kv get --recurse app/\n  pontoon kv get -o json app/color     as the API returns it, with the value in base64"
    )]
    Get {
        /// The key
        key: String,
        /// Print the key's metadata along with the value
        #[arg(long)]
        detailed: bool,
        /// Print all keys that begin with KEY, as KEY:VALUE
        #[arg(long)]
        recurse: bool,
    },
    /// Write a value
    #[command(
        after_help = "Examples:\n  pontoon kv put app/color blue\n  pontoon kv put app/license @license.txt\n  pontoon kv put --cas 17 app/color green"
    )]
    Put {
        /// The key
        key: String,
        /// Value to store. Use @FILE to read it from a file, or - to read from standard input
        #[arg(default_value = "")]
        value: String,
        /// Check-and-set: write only if the key's ModifyIndex is INDEX. With 0, write only if the
        /// key doesn't exist
        #[arg(long, value_name = "INDEX")]
        cas: Option<u64>,
        /// Number to store in the key's Flags field, for your app's own use
        #[arg(long, default_value_t = 0)]
        flags: u64,
    },
    /// Delete a key; a missing key is not an error
    #[command(
        after_help = "Examples:\n  pontoon kv delete app/color\n  pontoon kv delete --recurse app/"
    )]
    Delete {
        /// The key
        key: String,
        /// Delete all keys that begin with KEY
        #[arg(long, conflicts_with = "cas")]
        recurse: bool,
        /// Check-and-set: delete only if the key's ModifyIndex is INDEX
        #[arg(long, value_name = "INDEX")]
        cas: Option<u64>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// List the keys directly under a prefix, like files in a directory
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon kv ls\n  pontoon kv ls app/\n  pontoon kv ls --separator \"\" app/     all keys below app/"
    )]
    Ls {
        /// Prefix of the keys
        #[arg(default_value = "")]
        prefix: String,
        /// Separator of a key's parts
        #[arg(long, default_value = "/")]
        separator: String,
    },
    /// Print a key's value and watch for changes until you press Ctrl-C
    #[command(
        after_help = "Examples:\n  pontoon kv watch app/color\n  pontoon kv watch --once app/color     exits after the next change"
    )]
    Watch {
        /// The key
        key: String,
        /// Exit after the next change
        #[arg(long)]
        once: bool,
    },
    /// Export all keys with a prefix in the format of `consul kv export`
    #[command(after_help = "Examples:\n  pontoon kv export app/ > app.json")]
    Export {
        /// Prefix of the keys
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Import keys from an exported JSON file
    #[command(
        after_help = "Examples:\n  pontoon kv import app.json\n  consul kv export | pontoon kv import -"
    )]
    Import {
        /// File from `pontoon kv export` or `consul kv export`. Pass FILE or @FILE, or use - for
        /// standard input
        file: String,
    },
}

/// Options of `lock`.
#[derive(Args)]
pub(crate) struct LockOptions {
    #[command(flatten)]
    pub api: ConsulApiOptions,
    /// Seconds to wait for the lock [default: no limit]
    #[arg(long, value_name = "SECONDS")]
    pub timeout: Option<u64>,
    /// Number of clients that can hold the lock at once. All clients must use the same number
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub holders: u32,
    /// Key prefix for the lock. The lock is stored at PREFIX/.lock, as with `consul lock`
    pub prefix: String,
    /// Command to run while holding the lock. Runs directly, without a shell
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}
