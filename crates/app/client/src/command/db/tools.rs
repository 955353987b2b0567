//! `pontoon db connect`, `export` and `import`, which run the engine's own tools with `exec`.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use pontoon_admin_types::databases::{DatabaseAction, DatabaseCommand, DatabaseTool};
use pontoon_stack_types::COPY_SUFFIX;
use pontoon_units::{format_progress, format_size};
use serde_json::json;
use tokio::io::AsyncWrite;
use tokio_util::io::InspectWriter;

use super::client::{DatabaseClient, interruptible};
use super::dump_end::CheckedDump;
use crate::cli::DatabaseChange;
use crate::command::exec::session::{self, PodCommand};
use crate::command::new_file::NewFile;
use crate::command::transfer::TO_FILE;
use crate::output::{self, Spinner};

const SPINNER_INTERVAL: Duration = Duration::from_millis(200);
/// How often the progress is printed without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(15);
/// How much is kept from the end of a tool's messages.
const MESSAGE_BYTES_MAX: usize = 4096;

type Input = Box<dyn Read + Send>;

fn exec_options(command: DatabaseCommand) -> PodCommand {
    let DatabaseCommand { namespace, pod, container, command, .. } = command;
    let container = Some(container).filter(|name| !name.is_empty());
    PodCommand { pod, namespace, container, command, ..PodCommand::default() }
}

/// Returns the exit code of the engine's client.
pub(super) async fn connect(
    client: &DatabaseClient,
    database: Option<String>,
    arguments: Vec<String>,
) -> anyhow::Result<ExitCode> {
    let mut options = exec_options(client.command(database, DatabaseTool::Connect).await?);
    options.command.extend(arguments);
    options.stdin = true;
    options.tty = io::stdin().is_terminal() && io::stdout().is_terminal();
    session::until_interrupted(session::run(&client.cluster, &options)).await
}

pub(super) async fn export(
    client: &DatabaseClient,
    database: Option<String>,
    file: Option<&Path>,
) -> anyhow::Result<()> {
    ensure!(
        file.is_some() || !io::stdout().is_terminal(),
        "refusing to write a dump to the terminal; add {TO_FILE}"
    );
    let new_file = file.map(NewFile::create).transpose()?;
    let writer: Box<dyn AsyncWrite + Send + Unpin> = match &new_file {
        Some(new_file) => Box::new(tokio::fs::File::from_std(new_file.file.try_clone()?)),
        None => Box::new(tokio::io::stdout()),
    };
    let command = client.command(database, DatabaseTool::Export).await?;
    let database = command.database.clone();

    let transfer = Transfer::new(format!("exporting {database}"), None);
    let writer = InspectWriter::new(writer, |bytes: &[u8]| transfer.bytes.add(bytes.len()));
    let consequence = if file.is_some() { "no file was saved" } else { "the dump is incomplete" };
    let exported = transfer.run(client, command, None, writer).await;
    exported.with_context(|| format!("the export of {database} failed, so {consequence}"))?;

    let (Some(new_file), Some(file)) = (new_file, file) else { return Ok(()) };
    new_file.finish()?;
    let (file, bytes) = (file.display().to_string(), transfer.bytes.get());
    let result = json!({"database": database, "file": file, "bytes": bytes});
    let message = format!("exported {database} to {file} ({})", format_size(bytes));
    output::print_result(client.output, &result, &message)
}

/// Loads a dump into a new copy. The cluster only switches to the copy when this client asks, so a
/// lost connection or a killed client can't leave the app with half of the data.
pub(super) async fn import(
    client: &DatabaseClient,
    file: &Path,
    change: DatabaseChange,
) -> anyhow::Result<()> {
    let is_dump = |name: &&str| *name == "-" || Path::new(name).is_file();
    if let Some(dump) = change.choice.database.as_deref().filter(is_dump) {
        let name = file.display();
        ensure!(
            file == Path::new("-") || (file.exists() && !file.is_dir()),
            "can't import {name}; the dump comes first, as in `pontoon db import {dump} {name}`"
        );
    }
    let (dump, size) = open(file).with_context(|| format!("can't import {}", file.display()))?;
    let database = change.choice.database;
    let begun = client.change(database, DatabaseAction::BeginImport, change.confirm).await?;
    let Some(begun) = begun else { return Ok(()) };
    let name = begun.database.strip_suffix(COPY_SUFFIX).unwrap_or(&begun.database);
    let copy = format!("{name}{COPY_SUFFIX}");

    let load = async {
        let command = client.command(Some(copy.clone()), DatabaseTool::Import).await?;
        let transfer = Transfer::new(format!("importing into {copy}"), size);
        let dump = CountedReader { reader: CheckedDump::new(dump), bytes: transfer.bytes.clone() };
        transfer.run(client, command, Some(Box::new(dump)), tokio::io::sink()).await
    };
    if let Err(error) = load.await {
        output::note(&format!("removing the incomplete {copy}"));
        // A newer command may have replaced the copy, so this names the operation too.
        let own_copy = format!("{copy}@{}", begun.operation);
        let removed = client.change_confirmed(Some(own_copy), DatabaseAction::Remove).await;
        if let Err(error) = removed {
            output::note(&client.advice.complete(&format!(
                "warning: {error:#}\nIf `pontoon db ls` still shows this import's copy, run \
                 `pontoon db rm {copy}`."
            )));
        }
        return Err(error.context(format!("the import failed, and {name} is unchanged")));
    }

    let finish = DatabaseAction::FinishImport { operation: begun.operation.clone() };
    client.print(&client.change_confirmed(Some(name.to_owned()), finish).await?)
}

/// Opens a dump. Its size is unknown if it comes from a pipe.
fn open(path: &Path) -> anyhow::Result<(Input, Option<u64>)> {
    if path == Path::new("-") {
        ensure!(!io::stdin().is_terminal(), "standard input is a terminal; pipe a dump into it");
        return Ok((Box::new(io::stdin()), None));
    }

    let file = File::open(path)?;
    let metadata = file.metadata()?;
    ensure!(!metadata.is_dir(), "it's a directory; use a dump in a single file");
    let size = metadata.is_file().then_some(metadata.len());
    ensure!(size != Some(0), "the file is empty");
    Ok((Box::new(file), size))
}

#[derive(Clone, Default)]
struct ByteCount(Arc<AtomicU64>);

impl ByteCount {
    fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

struct CountedReader<R> {
    reader: R,
    bytes: ByteCount,
}

impl<R: Read> Read for CountedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect(|length| self.bytes.add(*length))
    }
}

/// A dump on its way to or from a database.
struct Transfer {
    title: String,
    bytes: ByteCount,
    total: Option<u64>,
}

impl Transfer {
    fn new(title: String, total: Option<u64>) -> Self {
        Self { title, bytes: ByteCount::default(), total }
    }

    /// Runs a tool, and shows its messages and the progress. Fails unless the tool succeeds.
    async fn run(
        &self,
        client: &DatabaseClient,
        command: DatabaseCommand,
        input: Option<Input>,
        mut stdout: impl AsyncWrite + Unpin,
    ) -> anyhow::Result<()> {
        let options = PodCommand { stdin: input.is_some(), ..exec_options(command) };
        let spinner = output::spinner(self.title.clone());
        let mut messages: Vec<u8> = Vec::new();
        let mut stderr = InspectWriter::new(tokio::io::sink(), |bytes: &[u8]| {
            String::from_utf8_lossy(bytes).lines().for_each(|line| spinner.note(line));
            messages.extend_from_slice(bytes);
            messages.drain(..messages.len().saturating_sub(MESSAGE_BYTES_MAX));
        });

        let piped = session::pipe(&client.cluster, &options, input, &mut stdout, &mut stderr);
        let code = tokio::select! {
            code = interruptible(piped) => code?,
            never = self.show_progress(&spinner) => match never {},
        };
        let messages = String::from_utf8_lossy(&messages);
        ensure!(code == ExitCode::SUCCESS, "{}", failure_reason(&messages));
        Ok(())
    }

    async fn show_progress(&self, spinner: &Spinner) -> Infallible {
        let mut logged = Instant::now();
        loop {
            let text = format!("{}: {}", self.title, format_progress(self.bytes.get(), self.total));
            if !io::stderr().is_terminal() && logged.elapsed() >= LOG_INTERVAL {
                output::note(&text);
                logged = Instant::now();
            }
            spinner.set_message(text);
            tokio::time::sleep(SPINNER_INTERVAL).await;
        }
    }
}

/// The line that says why a tool failed. Details follow an SQL error, and a broken pipe is only a
/// consequence.
fn failure_reason(messages: &str) -> &str {
    let lines = || messages.lines().map(str::trim);
    let last = lines().rfind(|line| !line.is_empty() && !line.contains("Broken pipe"));
    let sql_error = lines().rfind(|line| line.contains("ERROR"));
    sql_error.or(last).unwrap_or("the database gave no reason")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_explained_by_one_line() {
        assert_eq!(failure_reason("no tar\ncat: write error: Broken pipe\n"), "no tar");
        assert_eq!(failure_reason("ERROR: syntax\nLINE 1: x\n  ^\n"), "ERROR: syntax");
    }
}
