//! Merges the options of `install` into the saved ones.
//!
//! The owner may have edited the file, so an option can be `--name=value`, `--name value`, or a line
//! with its environment variable.

use anyhow::{Context, bail};
use clap::{Arg, Parser};

use super::{DIRECTORIES, EnvironmentFile, quote_word};
use crate::cli::environment::OPTIONS;
use crate::cli::{Cli, daemon_arguments};
use crate::command::install::units;
use crate::output::saved_options::SavedOptions;

/// The options whose values are `KEY=VALUE`. A new value only replaces the one with its key.
const KEYED: [&str; 2] = ["label", "node-meta"];

/// One option on the daemon's command line.
pub(super) struct DaemonOption {
    /// Empty for a word that is no long option.
    name: String,
    value: Option<String>,
    words: Vec<String>,
}

impl DaemonOption {
    pub(super) fn new(name: &str, value: Option<String>) -> Self {
        let word = value.as_ref().map_or(format!("--{name}"), |value| format!("--{name}={value}"));
        Self { name: name.to_owned(), value, words: vec![word] }
    }

    fn parse_all(words: Vec<String>) -> Vec<Self> {
        let mut options = Vec::<Self>::new();
        for word in words {
            if let Some(option) = word.strip_prefix("--") {
                let (name, value) = match option.split_once('=') {
                    Some((name, value)) => (name, Some(value.to_owned())),
                    None => (option, None),
                };
                options.push(Self { name: name.to_owned(), value, words: vec![word] });
            } else if let Some(last) = options.last_mut().filter(|last| last.value.is_none()) {
                last.value = Some(word.clone());
                last.words.push(word);
            } else {
                let value = Some(word.clone());
                options.push(Self { name: String::new(), value, words: vec![word] });
            }
        }
        options
    }

    fn key(&self) -> Option<&str> {
        let value = self.value.as_deref().filter(|_| KEYED.contains(&self.name.as_str()))?;
        value.split('=').next()
    }

    fn replaces(&self, saved: &Self) -> bool {
        self.name == saved.name && self.key() == saved.key()
    }
}

impl EnvironmentFile {
    /// Clears the options in `reset`, and then sets those in `given`. All others stay.
    pub(super) fn merge(&mut self, given: Vec<DaemonOption>, reset: &[&str]) -> anyhow::Result<()> {
        for argument in daemon_arguments() {
            if argument.get_long().is_some_and(|name| reset.contains(&name))
                && let Some(variable) = variable_of(&argument)
            {
                self.unset(variable);
            }
        }

        let mut options = DaemonOption::parse_all(self.options());
        let count = options.len();
        options.retain(|saved| {
            !reset.contains(&saved.name.as_str()) && !given.iter().any(|new| new.replaces(saved))
        });
        // An upgrade passes no options, and must leave the owner's text alone.
        if options.len() == count && given.is_empty() {
            return Ok(());
        }
        options.extend(given);
        self.set_options(&options)
    }

    pub(super) fn set_options(&mut self, options: &[DaemonOption]) -> anyhow::Result<()> {
        let words = options.iter().flat_map(|option| &option.words).map(|word| quote_word(word));
        let words = words.collect::<anyhow::Result<Vec<_>>>()?;
        self.set(OPTIONS, &words.join(" "));
        Ok(())
    }

    /// The options that the daemon gets, from its command line or else from variables.
    fn effective_options(&self) -> Vec<DaemonOption> {
        let mut options = DaemonOption::parse_all(self.options());
        let mut add = |name: &str, variable: &str, is_flag: bool| {
            let Some(value) = self.get(variable).filter(|value| !value.is_empty()) else { return };
            let is_overridden = options.iter().any(|option| option.name == name);
            if !is_overridden && (!is_flag || value == "true") {
                options.push(DaemonOption::new(name, (!is_flag).then(|| value.to_owned())));
            }
        };

        for argument in daemon_arguments() {
            if let Some((name, variable)) = argument.get_long().zip(variable_of(&argument)) {
                add(name, variable, !argument.get_action().takes_values());
            }
        }
        for (name, variable) in DIRECTORIES {
            add(name, variable, false);
        }
        options
    }

    pub(in crate::command::install) fn saved_options(&self) -> SavedOptions {
        let mut options = self.effective_options();
        options.retain(|option| !option.name.is_empty());
        // Repeating a label moves it to the end, which changes nothing.
        options.sort_by(|a, b| a.key().cmp(&b.key()));

        let mut saved = SavedOptions::default();
        for DaemonOption { name, value, .. } in options {
            match value {
                None => saved.add_flag(&name, true),
                value => saved.add_value(&name, value),
            }
        }
        saved
    }

    /// Fails if the daemon would refuse its command line, as when an option needs another.
    pub(super) fn check_options(&self) -> anyhow::Result<()> {
        let words = self.effective_options().into_iter().flat_map(|option| option.words);
        let command_line = ["pontoon", "daemon"].map(str::to_owned).into_iter().chain(words);
        let Err(error) = Cli::try_parse_from(command_line) else { return Ok(()) };

        // The usage that follows is that of `daemon`.
        let text = error.to_string();
        let reason = text.split("\n\n").next().context("read the daemon's options")?;
        let reason = Vec::from_iter(reason.trim_start_matches("error: ").split_whitespace());
        bail!(
            "the daemon wouldn't start with these options and those saved in {}: {}. Nothing was \
             changed; add the missing option, or clear another with --reset",
            units::SETTINGS,
            reason.join(" ")
        )
    }
}

fn variable_of(argument: &Arg) -> Option<&str> {
    argument.get_env()?.to_str()
}
