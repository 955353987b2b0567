//! The migration of saved daemon options: it removes the flags that 0.7.0 deleted.
//!
//! It takes two steps, because a rollback must run the previous release as it was configured.
//! First each flag becomes its variable, which only that release reads. An `install` after the
//! rollback window then deletes the variables.

use std::ffi::OsString;

use pontoon_admin_types::cluster::status::Status;

use super::EnvironmentFile;
use crate::cli::environment::split_words;
use crate::client::DaemonClient;
use crate::command::upgrade::get_with_timeout;

pub(crate) const BYPASS_PROXY: &str = "--bypass-proxy";
pub(crate) const DOCKER_POD_NETWORK: &str = "--docker-pod-network";
pub(crate) const ETCD_ANY_USER: &str = "--etcd-insecure-any-user";
pub(crate) const NO_INODE_EVICTION: &str = "--no-inode-eviction";
pub(crate) const NO_POD_SECURITY: &str = "--no-pod-security";
pub(crate) const WRITABLE_CONFIG_VOLUMES: &str = "--writable-config-volumes";

/// None of these flags took a value.
pub(crate) const ALL: [&str; 6] = [
    BYPASS_PROXY,
    DOCKER_POD_NETWORK,
    ETCD_ANY_USER,
    NO_INODE_EVICTION,
    NO_POD_SECURITY,
    WRITABLE_CONFIG_VOLUMES,
];

/// The protocol version of the last release that had the flags.
const LAST_PROTOCOL: u32 = 10;

const COMMENT: &str = "# Only Pontoon 0.6 reads the next line, if you roll back.";

/// The environment variable that had the same effect as a flag.
pub(crate) fn variable(flag: &str) -> String {
    format!("PONTOON_{}", flag.trim_start_matches('-').replace('-', "_").to_ascii_uppercase())
}

/// Drops the removed flags from the daemon's command line, if they came from the saved options. A
/// flag that somebody typed stays, so the parser rejects it.
///
/// `saved` is the value of `PONTOON_OPTIONS`. The service passes that variable to the daemon, and
/// its file isn't migrated yet if the binary was replaced without `install`.
pub(crate) fn drop_removed_flags(arguments: &mut Vec<OsString>, saved: &str) {
    if !arguments.get(1).is_some_and(|command| command == "daemon" || command == "up") {
        return;
    }

    // Before it installs this binary, `upgrade` runs `daemon SAVED_OPTIONS --help` with an empty
    // environment.
    let is_probe = arguments.last().is_some_and(|last| last == "--help");
    let saved = split_words(saved);
    for flag in ALL {
        if is_probe || saved.iter().any(|word| word == flag) {
            arguments.retain(|argument| argument != flag);
        }
    }
}

impl EnvironmentFile {
    /// The first step: replaces the removed flags in `PONTOON_OPTIONS` with their variables.
    pub(super) fn migrate_removed_flags(&mut self) {
        for flag in ALL {
            if !self.options().iter().any(|word| word == flag) {
                continue;
            }
            // Edit the text in place, to keep the owner's quotes and comments.
            self.0 = self.0.lines().map(|line| without_flag(line, flag) + "\n").collect();
            self.keep_for_rollback(flag);
        }
    }

    /// Sets the variable of a removed flag.
    pub(super) fn keep_for_rollback(&mut self, flag: &str) {
        if !self.has_removed_flag(flag) {
            self.0 = format!("{}\n{COMMENT}\n", self.0.trim_end());
            self.set(&variable(flag), "true");
        }
    }

    /// Whether the saved options had this flag.
    pub(crate) fn has_removed_flag(&self, flag: &str) -> bool {
        self.get(&variable(flag)) == Some("true")
    }

    /// The second step: deletes the variables, once the running daemon shows that the upgrade is
    /// over.
    pub(crate) async fn finish_migration(&mut self) {
        if ALL.iter().all(|flag| self.get(&variable(flag)).is_none()) {
            return;
        }
        let client = DaemonClient::new(&self.run_dir());
        let status = get_with_timeout::<Status>(&client, "/pontoon/v1/status").await;
        // A worker doesn't know whether the window has closed, so it keeps the variables.
        let protocol = status.ok().and_then(|status| status.cluster_protocol);
        if protocol.is_some_and(|protocol| protocol > LAST_PROTOCOL) {
            self.delete_removed_variables();
        }
    }

    fn delete_removed_variables(&mut self) {
        let variables = ALL.map(variable);
        let is_kept = |line: &&str| {
            let name = line.split('=').next().unwrap_or_default().trim();
            *line != COMMENT && !variables.iter().any(|variable| variable == name)
        };
        self.0 = self.0.lines().filter(is_kept).map(|line| line.to_owned() + "\n").collect();
    }
}

/// A line of the file without a flag, and without the quotes and the space around it.
fn without_flag(line: &str, flag: &str) -> String {
    if line.trim_start().starts_with('#') {
        return line.to_owned();
    }
    let words = [format!("'{flag}'"), format!("\"{flag}\""), flag.to_owned()];
    words.iter().fold(line.to_owned(), |line, word| {
        line.replace(&format!(" {word}"), "").replace(&format!("{word} "), "").replace(word, "")
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    fn migrated(text: &str) -> EnvironmentFile {
        let mut file = EnvironmentFile(text.to_owned());
        file.migrate_removed_flags();
        file
    }

    #[test]
    fn a_flag_becomes_a_variable_until_the_upgrade_is_over() {
        let before = "# --no-pod-security is for the old chart\n\
                      PONTOON_OPTIONS=\"--no-pod-security --label='room=1 a'\"\n\
                      PONTOON_BYPASS_PROXY=true\n";
        let after = "# --no-pod-security is for the old chart\n\
                     PONTOON_OPTIONS=\"--label='room=1 a'\"\n";

        let mut file = migrated(before);
        let for_rollback =
            format!("PONTOON_BYPASS_PROXY=true\n{COMMENT}\nPONTOON_NO_POD_SECURITY=\"true\"\n");
        assert_eq!(file.0, format!("{after}{for_rollback}"));
        assert_eq!(migrated(&file.0), file);

        file.delete_removed_variables();
        assert_eq!(file.0, after);
    }

    #[test]
    fn other_options_survive_any_quoting() {
        for (value, expected) in [
            ("--bypass-proxy", &[][..]),
            ("'--bypass-proxy'", &[]),
            ("\"'--bypass-proxy' --max-pods 9\"", &["--max-pods", "9"]),
            ("'--label=\"a=b c\" --bypass-proxy --no-pod-security'", &["--label=a=b c"]),
            ("\"--etcd-insecure --etcd-insecure-any-user\"", &["--etcd-insecure"]),
        ] {
            let file = migrated(&format!("PONTOON_OPTIONS={value}"));
            assert_eq!(file.options(), expected, "{value}");
        }
    }

    #[test]
    fn a_removed_flag_is_only_accepted_from_the_saved_options() {
        let parse = |line: &str, saved: &str| {
            let mut arguments = Vec::from_iter(line.split(' ').map(OsString::from));
            drop_removed_flags(&mut arguments, saved);
            Cli::try_parse_from(arguments).err().map(|error| error.kind())
        };
        let unknown = Some(clap::error::ErrorKind::UnknownArgument);
        let help = Some(clap::error::ErrorKind::DisplayHelp);

        for flag in ALL {
            let daemon = format!("pontoon daemon {flag} --max-pods=9");
            assert_eq!(parse(&daemon, &format!("{flag} --max-pods=9")), None);
            assert_eq!(parse(&format!("{daemon} --help"), ""), help);
            assert_eq!(parse(&daemon, "--max-pods=9"), unknown);
            assert_eq!(parse(&format!("pontoon install {flag}"), flag), unknown);
        }
    }
}
