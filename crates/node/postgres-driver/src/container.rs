//! Runs the functions of `server.sh` in the server's container, and reads their output.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::error::Error;

const SCRIPT: &str = concat!(include_str!("scripts/files.sh"), include_str!("scripts/server.sh"));
/// Starts a script's last line, which has its exit status.
const EXIT_PREFIX: &str = "pontoon-exit ";
/// The most output of one command or statement.
const OUTPUT_BYTES_MAX: usize = 2 << 20;
/// How much of the end of the output an error has.
const MESSAGE_WORDS_MAX: usize = 60;
const MESSAGE_CHARACTERS_MAX: usize = 600;

/// The container of a server.
pub trait Container: Send + Sync {
    /// Starts a command as the container's user, with the container's environment.
    fn exec(&self, command: Command) -> BoxFuture<'_, Result<Process, ExecError>>;
}

/// A command that writes nothing to standard error.
pub struct Command {
    pub argv: Vec<String>,
    /// Added to the container's environment. It may have a password.
    pub env: Vec<(String, String)>,
}

/// A running command.
pub struct Process {
    pub stdin: Box<dyn AsyncWrite + Send + Unpin>,
    pub stdout: Box<dyn AsyncRead + Send + Unpin>,
    /// Dropping it kills the command.
    pub guard: Box<dyn Send>,
}

/// Why a command hasn't started.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    #[error("the database's container isn't running")]
    NotRunning,
    #[error("couldn't run a command in the database's container: {0}")]
    Failed(io::Error),
}

impl Command {
    /// Calls a function of `server.sh`.
    pub(crate) fn call(arguments: &[&str]) -> Self {
        let argv = ["bash", "-c", SCRIPT, "pontoon-pair"].iter().chain(arguments);
        Self { argv: argv.map(|&word| word.to_owned()).collect(), env: Vec::new() }
    }

    /// Passes a secret, which other users could read in the arguments.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// A running function of `server.sh`.
pub(crate) struct Script {
    stdin: Box<dyn AsyncWrite + Send + Unpin>,
    stdout: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    _guard: Box<dyn Send>,
}

impl Script {
    pub(crate) async fn start(container: &dyn Container, command: Command) -> Result<Self, Error> {
        let Process { stdin, stdout, guard } = container.exec(command).await?;
        Ok(Self { stdin, stdout: BufReader::new(stdout), _guard: guard })
    }

    pub(crate) async fn write(&mut self, text: &str) -> io::Result<()> {
        self.stdin.write_all(text.as_bytes()).await?;
        self.stdin.flush().await
    }

    /// `None` at the end of the output.
    pub(crate) async fn line(&mut self) -> io::Result<Option<String>> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stdout).take(OUTPUT_BYTES_MAX as u64);
        limited.read_until(b'\n', &mut line).await?;
        Ok((!line.is_empty()).then(|| String::from_utf8_lossy(&line).trim_end().to_owned()))
    }

    /// The output up to the line `end`, or up to a successful exit. `keep` sees each line first.
    pub(crate) async fn read(
        &mut self,
        end: Option<&str>,
        mut keep: impl FnMut(&str) -> bool + Send,
    ) -> Result<String, Error> {
        let mut output = String::new();
        while let Some(line) = self.line().await? {
            match line.strip_prefix(EXIT_PREFIX) {
                Some("0") if end.is_none() => return Ok(output.trim().to_owned()),
                Some(_) => return Err(Error::Failed(message(&output))),
                None if Some(line.as_str()) == end => return Ok(output.trim().to_owned()),
                None if output.len() > OUTPUT_BYTES_MAX => {
                    return Err(Error::Unexpected("a command"));
                }
                None if keep(&line) => output.extend([line.as_str(), "\n"]),
                None => {}
            }
        }

        // psql exits after an error.
        if end.is_some() && !output.trim().is_empty() {
            return Err(Error::Failed(message(&output)));
        }
        Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())
    }
}

/// The end of a command's output, in one line.
fn message(output: &str) -> String {
    let words = Vec::from_iter(output.split_whitespace());
    let text = words[words.len().saturating_sub(MESSAGE_WORDS_MAX)..].join(" ");
    if text.is_empty() {
        return "a command in the database's container has failed".to_owned();
    }
    text.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARACTERS_MAX).collect()
}

/// Gives up on some work after a time. `what` completes "timed out waiting for".
pub(crate) async fn within<T>(
    limit: Duration,
    what: &'static str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(limit, work).await.unwrap_or(Err(Error::TimedOut(what)))
}
