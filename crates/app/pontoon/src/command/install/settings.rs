//! The daemon's options in the service's environment file, which upgrades keep.

mod options;
pub(super) mod removed_flags;

use std::any::TypeId;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, CommandFactory, FromArgMatches};
use pontoon_config::CONSUL_PORT;

use self::options::DaemonOption;
use super::disk::{read, replace};
use super::files::Layout;
use super::units;
use crate::cli::environment::{OPTIONS, option_value, split_words};
use crate::cli::{self, Cli, Global};

/// The variables with the daemon's directories.
const DATA_DIR: &str = "PONTOON_DATA_DIR";
const RUN_DIR: &str = "PONTOON_RUN_DIR";
/// Their options and variables.
const DIRECTORIES: [(&str, &str); 2] = [("data-dir", DATA_DIR), ("run-dir", RUN_DIR)];

/// The comment at the start of a new file.
fn heading(layout: &Layout) -> String {
    format!(
        "# Options of the daemon (see `pontoon daemon --help`); its directories are {DATA_DIR} and \
         {RUN_DIR}.\n# Changes take effect with `{}`.\n",
        layout.manager().command("restart")
    )
}

/// The text of the environment file: lines of NAME="VALUE", such as
/// `PONTOON_OPTIONS="--node-name=a --label='room=1 a'"`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EnvironmentFile(String);

impl EnvironmentFile {
    /// Reads the settings of an installation, or migrates them from a unit that was written by
    /// hand.
    ///
    /// # Errors
    /// When they cannot be read.
    pub(crate) fn read(layout: &Layout) -> anyhow::Result<Self> {
        let mut settings = Self(read(&layout.settings())?.unwrap_or_else(|| heading(layout)));
        if settings.get(OPTIONS).is_none() {
            settings.migrate_unit(&read(&layout.unit(units::DAEMON))?.unwrap_or_default())?;
        }
        settings.migrate_removed_flags();
        Ok(settings)
    }

    /// Writes the environment file.
    ///
    /// # Errors
    /// When that file cannot be written.
    pub(super) fn write(&self, layout: &Layout) -> anyhow::Result<()> {
        let path = layout.settings();
        // Keep the file's mode: it may have a proxy's password.
        let mode =
            fs::metadata(&path).map_or(0o644, |metadata| metadata.permissions().mode() & 0o777);
        replace(&path, mode, &mut self.0.as_bytes())
    }

    /// Migrates the options from a unit that was written by hand.
    fn migrate_unit(&mut self, unit: &str) -> anyhow::Result<()> {
        // Join continuation lines.
        let unit = unit.replace("\\\n", " ");
        for line in unit.lines().filter_map(|line| line.strip_prefix("Environment=")) {
            for word in split_words(line) {
                if let Some((name, value)) = word.split_once('=')
                    && self.get(name).is_none()
                {
                    self.set(name, value);
                }
            }
        }
        let Some(command_line) = unit.lines().find_map(|line| line.strip_prefix("ExecStart="))
        else {
            // There is no unit, so this is a new installation.
            self.set(OPTIONS, "");
            return Ok(());
        };
        let words = split_words(command_line).into_iter().flat_map(|word| self.expand(word));
        let (removed, words): (Vec<String>, Vec<String>) =
            words.partition(|word| removed_flags::ALL.contains(&word.as_str()));
        for flag in removed {
            self.keep_for_rollback(&flag);
        }
        let matches = Cli::command().try_get_matches_from(words);
        let is_daemon =
            |matches: &ArgMatches| matches!(matches.subcommand_name(), Some("daemon" | "up"));
        // Do not guess, or the daemon might not start.
        let Some(matches) = matches.ok().filter(is_daemon) else {
            bail!(
                "{} starts Pontoon with {command_line:?}. The daemon options in that command \
                 cannot be migrated automatically. Add the options to {} first, as \
                 {OPTIONS}=\"--node-name=a …\"",
                units::DAEMON,
                units::SETTINGS,
            );
        };
        self.set_options(&daemon_options(&matches)?)?;
        // With another data directory, the node would create a new cluster.
        self.set_dirs(&Cli::from_arg_matches(&matches)?.global)
    }

    /// Expands a variable as systemd does. Only `$PONTOON_OPTIONS` may be missing. Other unknown
    /// variables stay, so that the migration fails instead of losing options.
    fn expand(&self, word: String) -> Vec<String> {
        let name = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
        match name.map(|name| (name, self.get(name))) {
            Some((_, Some(value))) => split_words(value),
            Some((OPTIONS, None)) => Vec::new(),
            _ => vec![word],
        }
    }

    /// Sets the directories that differ from the defaults.
    fn set_dirs(&mut self, global: &Global) -> anyhow::Result<()> {
        let dirs = [(&global.data_dir, cli::DATA_DIR), (&global.run_dir, cli::RUN_DIR)];
        for ((option, variable), (dir, default)) in DIRECTORIES.into_iter().zip(dirs) {
            if dir != Path::new(default) {
                // A saved option would override the variable.
                self.merge(Vec::new(), &[option])?;
                self.set(variable, &std::path::absolute(dir)?.to_string_lossy());
            }
        }
        Ok(())
    }

    /// The daemon's options as separate words.
    pub(crate) fn options(&self) -> Vec<String> {
        split_words(self.get(OPTIONS).unwrap_or_default())
    }

    /// The value of `--protocol`, or else of its variable.
    pub(super) fn pinned_protocol(&self) -> Option<u32> {
        let words = self.options();
        option_value(&words, "--protocol").or_else(|| self.get("PONTOON_PROTOCOL"))?.parse().ok()
    }

    /// Where the Consul API listens. `None` if it is off.
    pub(super) fn consul_api(&self) -> Option<SocketAddr> {
        let words = self.options();
        let address =
            option_value(&words, "--client-addr").or_else(|| self.get("PONTOON_CLIENT_ADDR"));
        let address = address.and_then(|it| it.parse().ok()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let port =
            option_value(&words, "--consul-port").or_else(|| self.get("PONTOON_CONSUL_PORT"));
        let port = port.and_then(|it| it.parse().ok()).unwrap_or(CONSUL_PORT);
        (port != 0).then(|| SocketAddr::new(address, port))
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir("--data-dir", DATA_DIR, cli::DATA_DIR)
    }

    pub(crate) fn run_dir(&self) -> PathBuf {
        self.dir("--run-dir", RUN_DIR, cli::RUN_DIR)
    }

    /// A directory of the daemon. The option has precedence over the variable.
    fn dir(&self, option: &str, variable: &str, default: &str) -> PathBuf {
        let words = self.options();
        let from_variable = || self.get(variable).filter(|dir| !dir.is_empty());
        option_value(&words, option).or_else(from_variable).unwrap_or(default).into()
    }

    /// The value of a variable, without its quotes. `None` if no line sets it.
    fn get(&self, name: &str) -> Option<&str> {
        let mut variables = self.0.lines().filter_map(|line| line.split_once('='));
        // The last one wins, as in systemd.
        let (_, value) = variables.rfind(|(key, _)| key.trim() == name)?;
        let value = value.trim();
        // Quotes of the other kind are part of the value.
        let unquoted = |quote: char| {
            let text = value.strip_prefix(quote)?.strip_suffix(quote)?;
            (!text.contains(quote)).then_some(text)
        };
        Some(unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value))
    }

    /// Sets a variable. Other lines stay unchanged.
    fn set(&mut self, name: &str, value: &str) {
        self.unset(name);
        self.0 += &format!("{name}=\"{value}\"\n");
    }

    fn unset(&mut self, name: &str) {
        let is_other = |line: &&str| line.split('=').next().map(str::trim) != Some(name);
        self.0 = self.0.lines().filter(is_other).flat_map(|line| [line, "\n"]).collect();
    }
}

/// Merges the options on the command line into the saved ones.
///
/// # Errors
/// When an option has an unsupported character, the merged options don't fit together, or the
/// present settings cannot be read.
pub(super) fn update(
    layout: &Layout,
    global: &Global,
    matches: &ArgMatches,
) -> anyhow::Result<EnvironmentFile> {
    let mut settings = EnvironmentFile::read(layout)?;
    let earlier = settings.saved_options();
    let reset = matches.subcommand().and_then(|(_, install)| install.get_many::<String>("reset"));
    let reset = Vec::from_iter(reset.into_iter().flatten().map(String::as_str));
    settings.merge(daemon_options(matches)?, &reset)?;
    settings.set_dirs(global)?;
    if settings.saved_options() != earlier {
        settings.check_options()?;
    }
    Ok(settings)
}

/// The daemon's options among those given to another command.
fn daemon_options(matches: &ArgMatches) -> anyhow::Result<Vec<DaemonOption>> {
    let Some((_, matches)) = matches.subcommand() else { return Ok(Vec::new()) };
    let mut options = Vec::new();
    for arg in cli::daemon_arguments() {
        let id = arg.get_id().as_str();
        let source = matches.value_source(id);
        let Some(name) = arg.get_long() else { continue };
        if !matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
            continue;
        }
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            // A variable can also say `false`.
            options.extend(matches.get_flag(id).then(|| DaemonOption::new(name, None)));
            continue;
        }
        let is_path = arg.get_value_parser().type_id() == TypeId::of::<PathBuf>();
        for value in matches.get_raw(id).into_iter().flatten() {
            // The daemon has another working directory. `-` stands for a standard stream.
            let is_file = is_path && value != "-";
            let value = if is_file { std::path::absolute(value)?.into() } else { value.to_owned() };
            options.push(DaemonOption::new(name, Some(value.to_string_lossy().into_owned())));
        }
    }
    Ok(options)
}

/// Quotes a word for systemd, and for the shell in the OpenRC script.
fn quote_word(text: &str) -> anyhow::Result<String> {
    if text.contains(|c: char| c.is_control() || "'\"\\$`".contains(c)) {
        bail!(
            "{text:?} cannot be saved for the service: it must not contain quotes, backslashes, $ or `"
        );
    }
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_=.,:/@+%".contains(c));
    Ok(if is_plain { text.to_owned() } else { format!("'{text}'") })
}
