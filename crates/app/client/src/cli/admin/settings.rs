//! Options of `settings`.

use clap::Subcommand;
use pontoon_model::settings::Setting;

/// Commands on the cluster's settings.
#[derive(Subcommand)]
pub enum SettingsCommand {
    /// List the settings with their values
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon settings ls")]
    Ls,
    /// Change settings
    #[command(
        after_help = "Examples:\n  pontoon settings set failover-delay=10s snapshot-retention=10\n  pontoon settings set encryption=true    tests the tunnel first"
    )]
    Set {
        /// Settings to change, as NAME=VALUE
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = assignment)]
        settings: Vec<(Setting, String)>,
        /// Turn on encryption without testing the tunnel first
        #[arg(long)]
        force: bool,
    },
    /// Reset settings to their defaults
    #[command(after_help = "Examples:\n  pontoon settings unset failover-delay")]
    Unset {
        /// Settings to reset
        #[arg(required = true, value_name = "NAME", value_parser = Setting::named)]
        settings: Vec<Setting>,
    },
}

fn assignment(text: &str) -> Result<(Setting, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, as in failover-delay=10s")?;
    let setting = Setting::named(name)?;
    setting.parse(value).map_err(|why| format!("{name} {why}"))?;
    Ok((setting, value.to_owned()))
}
