//! Output of commands: tables in kubectl's style, JSON, YAML, and errors with their causes. All text
//! passes [`escape`]; only data, such as logs, values and archives, goes to [`Stdout`] as it is.

mod escape;
pub mod saved_options;
pub mod summary;

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use serde_json::Value;

use crate::cli::OutputFormat;
use escape::{Layout, escape};

/// Standard output, with its own error for a broken pipe, as in `pontoon node ls | head -1`. That
/// one is ignored, unlike a broken pipe of a socket.
pub struct Stdout;

/// The error for a pipe that the reader of standard output has closed.
#[derive(Debug)]
pub struct StdoutClosed;

impl std::fmt::Display for StdoutClosed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("standard output is closed")
    }
}

impl std::error::Error for StdoutClosed {}

/// A mistake in the command line that the parser can't see. The program exits with 2.
#[derive(Debug)]
pub struct UsageError(pub String);

impl std::fmt::Display for UsageError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UsageError {}

/// Converts a broken pipe error of standard output to [`StdoutClosed`].
pub fn mark_stdout_closed(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::BrokenPipe => io::Error::other(StdoutClosed),
        _ => error,
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write(bytes).map_err(mark_stdout_closed)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().map_err(mark_stdout_closed)
    }
}

/// Whether one of the causes is [`StdoutClosed`].
pub(crate) fn is_stdout_closed(error: &anyhow::Error) -> bool {
    let has_marker = |cause: &(dyn std::error::Error + 'static)| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        inner.is_some_and(|inner| inner.is::<StdoutClosed>())
    };
    error.chain().any(has_marker)
}

/// A table with headings.
pub struct TextTable {
    headings: Vec<&'static str>,
    /// The number of columns on the right that only `--output wide` shows.
    wide_columns: usize,
    rows: Vec<Vec<String>>,
}

impl TextTable {
    /// An empty table.
    pub fn new(headings: &[&'static str]) -> Self {
        Self { headings: headings.to_vec(), wide_columns: 0, rows: Vec::new() }
    }

    /// Shows this many columns on the right only with `--output wide`.
    pub fn with_wide_columns(self, count: usize) -> Self {
        Self { wide_columns: count, ..self }
    }

    /// Adds a row, with a cell for each heading.
    pub fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    fn print(&self, output: OutputFormat, out: &mut impl Write) -> io::Result<()> {
        let hidden = if output == OutputFormat::Wide { 0 } else { self.wide_columns };
        let columns = self.headings.len() - hidden;
        let headings: Vec<String> = self.headings.iter().map(|h| (*h).to_owned()).collect();
        print_columns(
            &headings[..columns],
            self.rows.iter().map(|r| &r[..columns.min(r.len())]),
            out,
        )
    }
}

/// Prints columns separated by three spaces, as in kubectl.
pub fn print_columns<'a>(
    headings: &'a [String],
    rows: impl Iterator<Item = &'a [String]>,
    out: &mut impl Write,
) -> io::Result<()> {
    print_columns_with_gap(headings, rows, 3, out)
}

/// Prints columns separated by `spaces`.
pub fn print_columns_with_gap<'a>(
    headings: &'a [String],
    rows: impl Iterator<Item = &'a [String]>,
    spaces: usize,
    out: &mut impl Write,
) -> io::Result<()> {
    let cells = |row: &[String]| row.iter().map(|cell| one_line(cell)).collect();
    let rows: Vec<Vec<String>> = std::iter::once(headings).chain(rows).map(cells).collect();
    let mut widths = vec![0; headings.len()];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            // A formatter panics at a width above 65,535.
            line.push_str(cell);
            line.push_str(&" ".repeat(width - cell.chars().count() + spaces));
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(())
}

/// A text as it can stand in one line.
pub fn one_line(text: &str) -> String {
    escape(text, Layout::Line)
}

/// Prints one line.
pub fn print_line(line: &str) -> io::Result<()> {
    writeln!(Stdout, "{}", one_line(line))
}

/// Prints a text that is JSON, and a line break.
pub fn print_json(json: &str) -> io::Result<()> {
    write_json(&mut Stdout, json)
}

/// Like [`print_json`], for a buffer in front of standard output.
pub(crate) fn write_json(out: &mut impl Write, json: &str) -> io::Result<()> {
    writeln!(out, "{}", escape(json.trim_end(), Layout::Json))
}

/// Prints a value in the requested format: as JSON or YAML, or as the table that `table` makes of
/// it.
///
/// # Errors
/// When standard output is closed.
pub fn print(
    output: OutputFormat,
    value: &Value,
    table: impl FnOnce(&Value) -> TextTable,
) -> anyhow::Result<()> {
    match output {
        OutputFormat::Table | OutputFormat::Wide => {
            table(value).print(output, &mut Stdout)?;
            print_warning(value);
        }
        OutputFormat::Json | OutputFormat::Yaml => print_document(output, value)?,
    }
    Ok(())
}

/// Prints an object of the Kubernetes API, or a list of them, as YAML or JSON. As with `kubectl`,
/// `managedFields` are left out: they are as long as the rest.
///
/// # Errors
/// When standard output is closed.
pub fn print_objects(output: OutputFormat, mut objects: Value) -> anyhow::Result<()> {
    let hide = |object: &mut Value| {
        if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
            metadata.remove("managedFields");
        }
    };
    hide(&mut objects);
    // As with kubectl, each item says what it is, which the API's list does not.
    let kind = objects["kind"].as_str().and_then(|kind| kind.strip_suffix("List"));
    let names = [("apiVersion", objects["apiVersion"].clone()), ("kind", kind.into())];
    for item in objects.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
        hide(item);
        let Value::Object(fields) = item else { continue };
        for (field, name) in names.iter().filter(|(_, name)| name.is_string()) {
            fields.entry(*field).or_insert_with(|| name.clone());
        }
    }
    print_document(output, &objects)
}

/// Prints a value as YAML if requested, otherwise as JSON.
///
/// # Errors
/// When standard output is closed.
pub fn print_document(output: OutputFormat, value: &Value) -> anyhow::Result<()> {
    let yaml =
        (output == OutputFormat::Yaml).then(|| serde_saphyr::to_string(value)).transpose()?;
    // Only quoted strings have escapes. JSON has no others, and is YAML, too.
    match yaml.filter(|yaml| escape(yaml, Layout::Lines) == *yaml) {
        Some(yaml) => write!(Stdout, "{yaml}")?,
        None => print_json(&serde_json::to_string_pretty(value)?)?,
    }
    Ok(())
}

/// Prints the result of an action: the message, or the value as JSON or YAML if requested. A closed
/// standard output is not an error, so that the caller finishes its work.
///
/// # Errors
/// When writing fails for another reason.
pub fn print_result(output: OutputFormat, value: &Value, message: &str) -> anyhow::Result<()> {
    let result = match output {
        OutputFormat::Table | OutputFormat::Wide => {
            let result = writeln!(Stdout, "{}", escape(message, Layout::Lines)).map_err(Into::into);
            print_warning(value);
            result
        }
        OutputFormat::Json | OutputFormat::Yaml => print_document(output, value),
    };
    match result {
        Err(error) if is_stdout_closed(&error) => Ok(()),
        result => result,
    }
}

/// Prints the warning in a response, if there is one.
pub fn print_warning(response: &Value) {
    if let Some(warning) = response["warning"].as_str() {
        note(&format!("warning: {warning}"));
    }
}

/// Prints a message on standard error.
pub fn note(message: &str) {
    let is_repeated = SHOWN_ONCE.lock().iter().any(|shown| shown == message);
    if !is_repeated && !summary::hold(message) {
        write_note(message);
    }
}

/// The warnings of a plan, which the deployment's log repeats.
static SHOWN_ONCE: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Prints a warning, and keeps [`note`] from printing it again.
pub fn warn_once(text: &str) {
    let message = format!("warning: {text}");
    note(&message);
    SHOWN_ONCE.lock().push(message);
}

fn write_note(message: &str) {
    // Ignore a closed standard error.
    drop(writeln!(io::stderr().lock(), "{}", escape(message, Layout::Message)));
}

/// The delay before the message is printed if stderr is not a terminal.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A spinner on the terminal, removed when dropped. If stderr is not a terminal, the message is
/// printed once, after [`QUIET_TIME`].
pub struct Spinner {
    bar: ProgressBar,
    /// Dropped when the work has ended.
    _work: Sender<()>,
}

/// Shows a spinner with a message until the result is dropped.
pub fn spinner(message: impl Into<Cow<'static, str>>) -> Spinner {
    let bar = ProgressBar::new_spinner();
    bar.set_message(one_line(&message.into()));
    bar.enable_steady_tick(Duration::from_millis(100));
    let (work, work_ended) = mpsc::channel();
    if bar.is_hidden() {
        let bar = bar.clone();
        thread::spawn(move || note_if_slow(&bar, &work_ended));
    }
    Spinner { bar, _work: work }
}

/// Prints the message unless the work ends soon.
fn note_if_slow(bar: &ProgressBar, work_ended: &Receiver<()>) {
    if work_ended.recv_timeout(QUIET_TIME) == Err(RecvTimeoutError::Timeout) {
        let message = bar.message();
        if !message.is_empty() {
            note(&message);
        }
    }
}

impl Spinner {
    /// Prints a message on standard error, above the spinner.
    pub fn note(&self, message: &str) {
        self.bar.suspend(|| note(message));
    }

    /// Prints a line of a log. In a [summary], it only replaces the spinner's message.
    pub fn detail(&self, line: &str) {
        if summary::is_active() && !summary::is_warning(line) {
            self.set_message(format!("{line:.76}"));
        } else {
            self.note(line);
        }
    }

    /// Hides the spinner while `write` writes to standard error.
    pub fn suspend(&self, write: impl FnOnce()) {
        self.bar.suspend(write);
    }

    /// Replaces the message.
    pub fn set_message(&self, message: impl Into<Cow<'static, str>>) {
        self.bar.set_message(one_line(&message.into()));
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Prints an error with its causes and returns the exit code.
pub fn report_error(error: &anyhow::Error) -> ExitCode {
    if is_stdout_closed(error) {
        return ExitCode::SUCCESS;
    }
    print_error(error);
    if error.is::<UsageError>() { ExitCode::from(2) } else { ExitCode::FAILURE }
}

/// Joins an error and its causes, and skips causes whose text is already included.
fn error_text(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    text
}

/// Prints an error with its causes.
pub fn print_error(error: &anyhow::Error) {
    let text = escape(&error_text(error), Layout::Message);
    let mut err = io::stderr().lock();
    // Ignore a closed standard error.
    let result = if err.is_terminal() {
        writeln!(err, "\x1b[31merror:\x1b[0m {text}")
    } else if is_journal() {
        // The priority of errors in syslog(3).
        writeln!(err, "<3>error: {text}")
    } else {
        writeln!(err, "error: {text}")
    };
    drop(result);
}

/// Whether systemd has connected standard error to the journal. Processes with another standard
/// error inherit the variable, too; see systemd.exec(5).
pub fn is_journal() -> bool {
    #[cfg(target_os = "linux")]
    if let Ok(stream) = std::env::var("JOURNAL_STREAM") {
        return rustix::fs::fstat(io::stderr())
            .is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino));
    }
    false
}

/// Formats a JSON value: strings without quotes, null as `-`.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats an optional value, with `-` for `None`.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// The age of a timestamp with a single unit, such as `5m`, or `-` if it is not one.
pub fn age(time: &Value, now: jiff::Timestamp) -> String {
    let timestamp = time.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok());
    let Some(timestamp) = timestamp else { return "-".to_owned() };
    let seconds = (now.as_second() - timestamp.as_second()).max(0);
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86400);
    // Each unit begins at two of it: 119 seconds are `119s`, and 120 are `2m`.
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{minutes}m"),
        7200..172_800 => format!("{hours}h"),
        172_800..63_072_000 => format!("{days}d"),
        _ => format!("{}y", days / 365),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ages_have_one_unit() {
        let now: jiff::Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        for (time, expected) in [
            ("2026-01-01T23:59:30Z", "30s"),
            ("2026-01-01T23:50:00.5Z", "10m"),
            ("2026-01-01T20:00:00Z", "4h"),
            ("2025-12-20T00:00:00Z", "13d"),
            ("2020-01-01T00:00:00Z", "6y"),
            ("2027-01-01T00:00:00Z", "0s"),
            ("long ago", "-"),
        ] {
            assert_eq!(age(&json!(time), now), expected, "{time}");
        }
        assert_eq!(age(&Value::Null, now), "-");
    }

    #[test]
    fn a_cell_stays_in_its_line_and_column() {
        let mut table = TextTable::new(&["IMAGE", "AGE"]);
        table.row(vec!["a\nb".to_owned(), "x".repeat(70_000)]);
        let mut printed = Vec::new();
        table.print(OutputFormat::Table, &mut printed).unwrap();
        assert!(printed.starts_with(b"IMAGE   AGE\na\\nb    xxx"));
    }

    #[test]
    fn repeated_causes_are_printed_once() {
        let disk_full = io::Error::from_raw_os_error(28);
        let message = format!("cannot write /x: {disk_full}");
        let error = anyhow::Error::new(disk_full).context(message).context("import");
        assert_eq!(
            error_text(&error),
            "import: cannot write /x: No space left on device (os error 28)"
        );
    }

    #[test]
    fn only_broken_pipes_of_standard_output_are_ignored() {
        let broken_pipe = || io::Error::from(io::ErrorKind::BrokenPipe);
        let error = anyhow::Error::new(mark_stdout_closed(broken_pipe())).context("print");
        assert!(is_stdout_closed(&error));
        assert!(!is_stdout_closed(&anyhow::Error::new(broken_pipe()).context("ask the daemon")));
    }
}
