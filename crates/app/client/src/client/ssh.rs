//! The user's own `ssh`, which takes care of aliases, host keys and prompts.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::anyhow;
use pontoon_http::BoxedStream;
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};

/// ssh ends by itself when the network is gone, and ignores what is configured for shells.
const OPTIONS: [&str; 4] = [
    "-oConnectTimeout=15",
    "-oServerAliveInterval=20",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
];

/// A manager as ssh knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct SshHost {
    /// `[USER@]HOST`
    pub destination: String,
    pub port: Option<u16>,
    pub identity: Option<PathBuf>,
    /// Whether `pontoon` needs `sudo` there.
    pub uses_sudo: bool,
    /// Whether ssh must fail rather than ask a question.
    #[serde(skip)]
    pub is_unattended: bool,
}

impl SshHost {
    /// The options for the port and the key, which `pontoon login` spells as ssh does.
    pub(crate) fn options(&self) -> Vec<String> {
        let port = self.port.map(|port| ["-p".to_owned(), port.to_string()]);
        let key = self.identity.as_ref().map(|file| ["-i".to_owned(), file.display().to_string()]);
        port.into_iter().chain(key).flatten().collect()
    }

    /// An ssh to this host whose output is a pipe. Its errors go to the user.
    pub(crate) fn command(&self, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(self.is_unattended.then_some("-oBatchMode=yes"));
        command.args(OPTIONS).args(options).args(self.options()).arg("--").arg(&self.destination);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command
    }

    /// Connects to `HOST:PORT` from this host. ssh also ends if this process is killed, because
    /// that closes the stream.
    pub(crate) fn forward(&self, address: &str) -> anyhow::Result<(BoxedStream, Child)> {
        let mut process = spawn(self.command(&["-T", "-W", address]).stdin(Stdio::piped()))?;
        let output = process.stdout.take().expect("the output is a pipe");
        let input = process.stdin.take().expect("the input is a pipe");
        Ok((Box::new(tokio::io::join(output, input)), process))
    }
}

/// Starts a command of [`SshHost::command`].
pub(crate) fn spawn(command: &mut Command) -> anyhow::Result<Child> {
    command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => anyhow!(
            "ssh is not installed; install the OpenSSH client, or log in with an invitation link"
        ),
        _ => anyhow::Error::new(error).context("run ssh"),
    })
}

/// Joins words into a line for this computer's shell. cmd.exe knows only double quotes.
pub(crate) fn local_line(words: &[String]) -> String {
    if cfg!(unix) {
        return shell_line(words);
    }
    let quote = |word: &String| match is_plain(word) {
        true => word.clone(),
        false => format!("\"{}\"", word.replace('"', "\"\"")),
    };
    Vec::from_iter(words.iter().map(quote)).join(" ")
}

fn is_plain(word: &str) -> bool {
    !word.is_empty()
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:=@+,%".contains(&byte))
}

/// Joins words into a line for a POSIX shell.
pub(crate) fn shell_line(words: &[String]) -> String {
    let quote = |word: &String| {
        if is_plain(word) {
            word.clone()
        } else if word.contains('\'') && !word.contains(['"', '$', '`', '\\', '!']) {
            format!("\"{word}\"")
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    };
    Vec::from_iter(words.iter().map(quote)).join(" ")
}
