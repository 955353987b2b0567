//! `pontoon audit`: prints the lines of this node's audit log.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::cluster::status::Status;
use pontoon_config::audit_log_in;
use pontoon_model::names::{ANNOTATION_AUDIT_API, ANNOTATION_AUDIT_COUNT};
use serde_json::Value;

use crate::cli::{AuditQuery, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, Stdout, text};

const HEADINGS: [&str; 7] = ["TIME", "API", "ADDRESS", "USER", "VERB", "CODE", "REQUEST"];
/// How often the log is read again with `--follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);

/// Prints the log with its rotated files, the oldest line first.
///
/// # Errors
/// When there is no log, or it cannot be read.
pub(super) async fn run(
    global: &Global,
    client: &DaemonClient,
    query: &AuditQuery,
) -> anyhow::Result<()> {
    let status = client.get_as::<Status>("/pontoon/v1/status").await.unwrap_or_default();
    // The file is the daemon's option. Without a daemon, try the default.
    let file = status.known.audit_log.get().cloned();
    let file = file.unwrap_or_else(|| audit_log_in(&global.data_dir));
    let since =
        query.since.map(|seconds| Timestamp::now() - SignedDuration::from_secs(seconds.into()));
    let printer = AuditPrinter {
        query,
        output: global.output,
        since: since.map(|since| format!("{since:.6}")),
    };
    let mut log = match open(&file)? {
        Some(log) => log,
        None => bail!(
            "{} does not exist; check the daemon's --audit-level and --audit-log-path options",
            file.display()
        ),
    };
    if matches!(global.output, OutputFormat::Table | OutputFormat::Wide) {
        writeln!(Stdout, "{}", columns(HEADINGS))?;
    }
    for rotated in rotated_files(&file) {
        // The log may have been rotated since it was opened.
        if let Some(mut rotated) = open(&rotated)?.filter(|rotated| rotated.inode != log.inode) {
            printer.print_new_lines(&mut rotated)?;
        }
    }
    printer.print_new_lines(&mut log)?;
    if !query.follow {
        return Ok(());
    }
    loop {
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        printer.print_new_lines(&mut log)?;
        // After a rotation, another file has the name.
        if fs::metadata(&file).is_ok_and(|newest| newest.ino() != log.inode) {
            printer.print_new_lines(&mut log)?;
            if let Some(newest) = open(&file)? {
                log = newest;
            }
        }
    }
}

/// A file of the log.
struct LogReader {
    reader: BufReader<File>,
    inode: u64,
    /// The beginning of a line that is still being written.
    partial_line: Vec<u8>,
}

/// Opens a file of the log, if it exists.
fn open(path: &Path) -> anyhow::Result<Option<LogReader>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.with_context(|| format!("read {}", path.display()))?,
    };
    let inode = file.metadata()?.ino();
    Ok(Some(LogReader { reader: BufReader::new(file), inode, partial_line: Vec::new() }))
}

/// The rotated files, the oldest first.
fn rotated_files(path: &Path) -> Vec<PathBuf> {
    let name = |number: u32| PathBuf::from(format!("{}.{number}", path.display()));
    let mut files: Vec<PathBuf> = (1..).map(name).take_while(|file| file.exists()).collect();
    files.reverse();
    files
}

/// Prints the events that the user wants.
struct AuditPrinter<'a> {
    query: &'a AuditQuery,
    output: OutputFormat,
    /// The time of the first event, as text: these timestamps have the same order as times.
    since: Option<String>,
}

impl AuditPrinter<'_> {
    /// Prints the lines up to the end of the file.
    fn print_new_lines(&self, log: &mut LogReader) -> anyhow::Result<()> {
        while log.reader.read_until(b'\n', &mut log.partial_line)? > 0
            && log.partial_line.ends_with(b"\n")
        {
            let line = std::mem::take(&mut log.partial_line);
            // A line may be damaged by a power failure.
            if let Ok(event) = serde_json::from_slice::<Value>(&line)
                && self.is_selected(&event)
            {
                self.print(&line, &event)?;
            }
        }
        Ok(())
    }

    fn is_selected(&self, event: &Value) -> bool {
        let AuditQuery { user, verb, .. } = self.query;
        let users = [&event["user"]["username"], &event["impersonatedUser"]["username"]];
        let time = event["stageTimestamp"].as_str().unwrap_or_default();
        user.as_ref().is_none_or(|user| users.iter().any(|name| **name == **user))
            && verb.as_ref().is_none_or(|verb| event["verb"] == **verb)
            && self.since.as_ref().is_none_or(|since| time >= since.as_str())
    }

    fn print(&self, line: &[u8], event: &Value) -> anyhow::Result<()> {
        match self.output {
            OutputFormat::Json => output::print_json(&String::from_utf8_lossy(line))?,
            OutputFormat::Yaml => {
                writeln!(Stdout, "---")?;
                output::print_document(self.output, event)?;
            }
            OutputFormat::Table | OutputFormat::Wide => output::print_line(&row(event))?,
        }
        Ok(())
    }
}

/// One line with these cells. Widths are fixed, because `--follow` prints events as they come.
fn columns([time, api, address, user, verb, code, request]: [&str; 7]) -> String {
    format!("{time:<20}  {api:<10}  {address:<15}  {user:<20}  {verb:<11}  {code:<4}  {request}")
}

/// An event on one line.
fn row(event: &Value) -> String {
    let time = text(&event["stageTimestamp"]);
    let time = format!("{}Z", time.split('.').next().unwrap_or_default());
    let user = text(&event["user"]["username"]);
    let user = match event["impersonatedUser"]["username"].as_str() {
        Some(other) => format!("{user} as {other}"),
        None => user,
    };
    let object = match event["objectRef"]["resource"].as_str() {
        // The path of these calls is always the same.
        Some("keys") => text(&event["objectRef"]["name"]),
        _ => text(&event["requestURI"]),
    };
    let object = match event["annotations"][ANNOTATION_AUDIT_COUNT].as_str() {
        Some(count) => format!("{object} ({count} counted)"),
        None => object,
    };
    let [api, address, verb, code] = [
        &event["annotations"][ANNOTATION_AUDIT_API],
        &event["sourceIPs"][0],
        &event["verb"],
        &event["responseStatus"]["code"],
    ]
    .map(text);
    columns([&time, &api, &address, &user, &verb, &code, &object])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_count_is_shown() {
        let event = json!({"requestURI": "/v1/kv/", "annotations": {"pontoon.io/count": "7"}});
        assert!(row(&event).ends_with("/v1/kv/ (7 counted)"));
    }

    #[test]
    fn events_are_selected_by_user_verb_and_time() {
        let event = json!({
            "stageTimestamp": "2026-01-02T10:00:00.500000Z", "verb": "delete",
            "user": {"username": "admin"}, "impersonatedUser": {"username": "eve"},
            "requestURI": "/api/v1/nodes/a", "responseStatus": {"code": 200},
            "annotations": {"pontoon.io/api": "kubernetes"}, "sourceIPs": ["192.0.2.1"],
        });
        let is_selected = |user: Option<&str>, verb: Option<&str>, since: Option<&str>| {
            let (user, verb) = (user.map(str::to_owned), verb.map(str::to_owned));
            let query = AuditQuery { user, verb, since: None, follow: false };
            let since = since.map(str::to_owned);
            AuditPrinter { query: &query, output: OutputFormat::Table, since }.is_selected(&event)
        };
        assert!(is_selected(None, None, None));
        assert!(is_selected(Some("eve"), Some("delete"), Some("2026-01-02T10:00:00.4Z")));
        assert!(!is_selected(Some("bob"), None, None));
        assert!(!is_selected(None, Some("get"), None));
        assert!(!is_selected(None, None, Some("2026-01-02T10:00:01Z")));
        let expected = "2026-01-02T10:00:00Z  kubernetes  192.0.2.1        admin as eve          delete       200   /api/v1/nodes/a";
        assert_eq!(row(&event), expected);
    }

    #[test]
    fn rotated_files_come_first_and_unfinished_lines_wait() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        for suffix in ["", ".1", ".2"] {
            fs::write(format!("{}{suffix}", path.display()), "").unwrap();
        }
        let names: Vec<_> =
            rotated_files(&path).into_iter().map(|f| f.extension().unwrap().to_owned()).collect();
        assert_eq!(names, ["2", "1"]);
        fs::write(&path, "{}\n{\"a\"").unwrap();
        let mut log = open(&path).unwrap().unwrap();
        let query =
            AuditQuery { user: None, verb: Some("none".to_owned()), since: None, follow: false };
        let printer = AuditPrinter { query: &query, output: OutputFormat::Json, since: None };
        printer.print_new_lines(&mut log).unwrap();
        assert_eq!(log.partial_line, b"{\"a\"");
    }
}
