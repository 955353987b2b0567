//! The user's own `ssh`, which takes care of aliases, host keys and prompts.

#[cfg(unix)]
mod sharing;

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{anyhow, bail};
use pontoon_http::BoxedStream;
use pontoon_text::shell;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

/// ssh ends by itself when the network is gone, and ignores what is configured for shells.
const OPTIONS: [&str; 3] =
    ["-oServerAliveInterval=20", "-oClearAllForwardings=yes", "-oRemoteCommand=none"];
/// Windows' ssh up to 8.1 waits out the whole timeout, even if the server answers at once.
const CONNECT_TIMEOUT: Option<&str> =
    if cfg!(windows) { None } else { Some("-oConnectTimeout=15") };
/// The line that `pontoon dial-stdio` prints once it's connected. The shell's profile may print
/// anything before it.
pub(crate) const CONNECTED: &str = "--pontoon-connected--\n";
const PROFILE_BYTES_MAX: u64 = 1 << 20;
/// The exit codes for an unknown subcommand, and for a program that the shell can't run or find.
const CANNOT_DIAL: [i32; 3] = [2, 126, 127];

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
    /// The path of `pontoon` there. Logins of earlier clients don't have it.
    pub program: Option<String>,
    /// Whether that program had the command `dial-stdio` at the login.
    pub dials: bool,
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
        command.args(CONNECT_TIMEOUT).args(OPTIONS).args(options);
        command.args(self.options()).arg("--").arg(&self.destination);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command
    }

    /// Like [`Self::command`], but on a connection that stays open for the next commands. Windows'
    /// ssh can't share connections.
    pub(crate) async fn shared_command(&self, options: &[&str]) -> Command {
        #[cfg(unix)]
        if let Some(sharing) = sharing::options(self).await {
            let sharing = sharing.iter().map(String::as_str);
            return self.command(&Vec::from_iter(sharing.chain(options.iter().copied())));
        }
        self.command(options)
    }

    /// The value that the user's ssh configuration has for this host. `name` is in lower case.
    pub(crate) async fn setting(&self, name: &str) -> Option<String> {
        let settings = self.command(&["-G"]).output().await.ok()?.stdout;
        let settings = String::from_utf8_lossy(&settings);
        let value = settings.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map(str::to_owned)
    }

    /// Connects to `HOST:PORT` from this host. That needs only a shell, unless its Pontoon is too
    /// old. ssh also ends if this process is killed, because that closes the stream.
    pub(crate) async fn connect(&self, address: &str) -> anyhow::Result<(BoxedStream, Child)> {
        if let Some(program) = self.program.as_deref().filter(|_| self.dials) {
            let line = shell::join([program, "dial-stdio", address]);
            // No terminal, no agent forwarding and no X11.
            let mut command = self.shared_command(&["-T", "-a", "-x"]).await;
            let (stream, mut process) = spawn_with_stream(command.arg(line))?;
            let mut stream = BufReader::new(stream);
            if skip_profile(&mut stream).await? {
                return Ok((Box::new(stream), process));
            }

            drop(stream);
            // Pontoon may have been moved or rolled back since the login.
            let code = process.wait().await?.code();
            if !code.is_some_and(|code| CANNOT_DIAL.contains(&code)) {
                // ssh has printed the cause.
                bail!("no connection to {address}");
            }
        }
        spawn_with_stream(&mut self.shared_command(&["-T", "-W", address]).await)
    }
}

/// Reads up to the end of [`CONNECTED`]. Returns whether it was found.
async fn skip_profile(output: impl AsyncBufRead + Unpin) -> io::Result<bool> {
    let mut output = output.take(PROFILE_BYTES_MAX);
    let mut line = Vec::new();
    while output.read_until(b'\n', &mut line).await? > 0 {
        if line.ends_with(CONNECTED.as_bytes()) {
            return Ok(true);
        }
        line.clear();
    }
    Ok(false)
}

fn spawn_with_stream(command: &mut Command) -> anyhow::Result<(BoxedStream, Child)> {
    let mut process = spawn(command.stdin(Stdio::piped()))?;
    let output = process.stdout.take().expect("the output is a pipe");
    let input = process.stdin.take().expect("the input is a pipe");
    Ok((Box::new(tokio::io::join(output, input)), process))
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
        return shell::join(words);
    }
    let quote = |word: &String| match shell::is_plain(word) {
        true => word.clone(),
        false => format!("\"{}\"", word.replace('"', "\"\"")),
    };
    Vec::from_iter(words.iter().map(quote)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_stream_begins_after_whatever_the_profile_prints() {
        let printed = format!("Welcome!\nno newline{CONNECTED}data\n");
        let mut rest = printed.as_bytes();
        assert!(skip_profile(&mut rest).await.unwrap());
        assert_eq!(rest, b"data\n");
        assert!(!skip_profile(&b"Welcome!\n"[..]).await.unwrap());
    }
}
