//! The user's `ssh` and `scp`: their configuration, keys and known hosts apply.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

/// How to reach a server. For `None`, the user's ssh configuration applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SshDestination {
    /// Its address or name, or an alias in ssh's configuration; `USER@HOST` is possible, too.
    pub host: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The file with the private key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

impl SshDestination {
    /// The options of `ssh` and `scp`. All commands share one connection, which listens at
    /// `control` and ends when it was idle for ten minutes.
    fn options(&self, control: &Path) -> Vec<OsString> {
        // In its options, ssh replaces `%` and a letter.
        let control = control.to_string_lossy().replace('%', "%%");
        let mut settings = vec![
            "ControlMaster=auto".to_owned(),
            format!("ControlPath=\"{control}\""),
            "ControlPersist=600".to_owned(),
            "ServerAliveInterval=15".to_owned(),
        ];
        settings.extend(self.user.as_ref().map(|user| format!("User={user}")));
        settings.extend(self.port.map(|port| format!("Port={port}")));
        if self.key.is_some() {
            // Servers refuse clients that try many keys of an agent first.
            settings.push("IdentitiesOnly=yes".to_owned());
        }
        let mut options = Vec::new();
        for setting in settings {
            options.push("-o".into());
            options.push(setting.into());
        }
        if let Some(key) = &self.key {
            options.push("-i".into());
            options.push(key.into());
        }
        options
    }

    /// `ssh` with these further options. The caller adds the remote command, as one argument for
    /// the shell there.
    pub(crate) fn ssh(&self, control: &Path, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(self.options(control)).args(options).arg("--").arg(&self.host);
        command
    }

    /// `scp` with these further options. The caller adds the files.
    pub(crate) fn scp(&self, control: &Path, options: &[&str]) -> Command {
        let mut command = scp(options);
        command.args(self.options(control));
        command
    }

    /// A file on the server, for `scp`.
    pub(crate) fn file(&self, path: &str) -> String {
        // The address is an IPv6 one if it has colons.
        let brackets = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        format!("{}{}{}:{path}", brackets.0, self.host, brackets.1)
    }
}

/// `scp` without a server, which copies as `cp` does.
pub fn scp(options: &[&str]) -> Command {
    let mut command = Command::new("scp");
    command.args(options);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(command: &Command) -> String {
        let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        words.join(" ")
    }

    #[test]
    fn only_given_options_override_the_users_configuration() {
        let control = Path::new("/run/100%/ssh");
        let alias = SshDestination { host: "build".to_owned(), ..SshDestination::default() };
        let shared = "-o ControlMaster=auto -o ControlPath=\"/run/100%%/ssh\" -o ControlPersist=600 \
                      -o ServerAliveInterval=15";
        assert_eq!(words(&alias.ssh(control, &["-t"])), format!("{shared} -t -- build"));
        assert_eq!(alias.file("/a b"), "build:/a b");
        let address = SshDestination {
            host: "2001:db8::1".to_owned(),
            user: Some("admin".to_owned()),
            port: Some(2222),
            key: Some("/root/key".into()),
        };
        let own = "-o User=admin -o Port=2222 -o IdentitiesOnly=yes -i /root/key";
        assert_eq!(words(&address.scp(control, &["-r"])), format!("-r {shared} {own}"));
        assert_eq!(address.file("x"), "[2001:db8::1]:x");
    }
}
