//! The daemon's options in the service's environment file, which upgrades keep.

pub(super) mod removed_flags;

use std::any::TypeId;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, CommandFactory, FromArgMatches};

use super::disk::{read, replace};
use super::files::Layout;
use super::units;
use crate::cli::environment::{OPTIONS, option_value, split_words};
use crate::cli::{self, Cli, Global};

/// The variables with the daemon's directories.
const DATA_DIR: &str = "PONTOON_DATA_DIR";
const RUN_DIR: &str = "PONTOON_RUN_DIR";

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
        self.set(OPTIONS, &daemon_options(&matches)?.join(" "));
        // Keep the directories separately, so that they survive a change of the options. With
        // another data directory, the node would create a new cluster.
        Ok(self.set_dirs(&Cli::from_arg_matches(&matches)?.global)?)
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
    fn set_dirs(&mut self, global: &Global) -> io::Result<()> {
        for (name, dir, default) in
            [(DATA_DIR, &global.data_dir, cli::DATA_DIR), (RUN_DIR, &global.run_dir, cli::RUN_DIR)]
        {
            if dir != Path::new(default) {
                self.set(name, &std::path::absolute(dir)?.to_string_lossy());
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
        let is_variable = |line: &&str| line.split('=').next().map(str::trim) == Some(name);
        let mut lines: Vec<&str> = self.0.lines().filter(|line| !is_variable(line)).collect();
        let line = format!("{name}=\"{value}\"");
        lines.push(&line);
        self.0 = lines.join("\n") + "\n";
    }
}

/// Replaces the options by those on the command line, if there are any.
///
/// # Errors
/// When an option has an unsupported character, or the present settings cannot be read.
pub(super) fn update(
    layout: &Layout,
    global: &Global,
    matches: &ArgMatches,
) -> anyhow::Result<EnvironmentFile> {
    let mut settings = EnvironmentFile::read(layout)?;
    let options = daemon_options(matches)?;
    if !options.is_empty() {
        settings.set(OPTIONS, &options.join(" "));
    }
    settings.set_dirs(global)?;
    Ok(settings)
}

/// The daemon's options among those given to another command.
fn daemon_options(matches: &ArgMatches) -> anyhow::Result<Vec<String>> {
    let Some((_, matches)) = matches.subcommand() else { return Ok(Vec::new()) };
    let cli = Cli::command();
    let daemon = cli.find_subcommand("daemon").context("find the daemon's options")?;
    let mut words = Vec::new();
    for arg in daemon.get_arguments() {
        let id = arg.get_id().as_str();
        let source = matches.value_source(id);
        let Some(name) = arg.get_long() else { continue };
        if !matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
            continue;
        }
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            words.push(format!("--{name}"));
            continue;
        }
        let is_path = arg.get_value_parser().type_id() == TypeId::of::<PathBuf>();
        for value in matches.get_raw(id).into_iter().flatten() {
            // The daemon has another working directory.
            let value = if is_path { std::path::absolute(value)?.into() } else { value.to_owned() };
            words.push(quote_word(&format!("--{name}={}", value.to_string_lossy()))?);
        }
    }
    Ok(words)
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
