//! `pontoon ingress`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::cluster::status::Status;
use pontoon_admin_types::services::ingress::{HostCertificate, HostList, ListedRoute};
use pontoon_diagnosis::cause::HostCause;
use pontoon_diagnosis::words::clause;
use pontoon_proxy::{ACCESS_LOG, ProxyPaths, ROTATED_ACCESS_LOG};
use rustix::fs::{Mode, OFlags};
use serde_json::Value;

use crate::cli::{Global, IngressCommand, IngressLogs, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, text};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
/// Far above what the proxy writes.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The most hosts that are named before a problem.
const NAMES_MAX: usize = 3;
const UNREAD_LABELS: &str = "Traefik's labels have no effect because Traefik isn't running on port 80 in this cluster. \
     To have the built-in proxy use these labels, run `pontoon settings set \
     ingress-traefik-labels=true`";
/// If a line is so much older than one before it, the clock was set back.
const DISORDER_MAX: SignedDuration = SignedDuration::from_mins(1);

/// Runs a command.
///
/// # Errors
/// When hosts are listed on a worker, or the log cannot be read.
pub(super) async fn run(
    client: &DaemonClient,
    global: &Global,
    command: IngressCommand,
) -> anyhow::Result<()> {
    match command {
        IngressCommand::Ls => list(client, global.output).await,
        IngressCommand::Logs(options) => logs(client, global, &options).await,
    }
}

/// Prints a row for each route, and below them the problems in full.
async fn list(client: &DaemonClient, format: OutputFormat) -> anyhow::Result<()> {
    let listed = client.get_as::<HostList>("/pontoon/v1/ingress").await?;
    output::print(format, listed.document(), |_| {
        let headings = ["HOST", "PATH", "BACKEND", "READY", "CERTIFICATE", "PROBLEMS", "INGRESS"];
        let mut table = TextTable::new(&headings).with_wide_columns(1);
        for host in &listed.known.hosts {
            let placeholder = host.routes.is_empty().then(|| ["-"; 4].map(str::to_owned));
            for [path, backend, ready, ingress] in host.routes.iter().map(cells).chain(placeholder)
            {
                table.row(vec![
                    host.host.clone(),
                    path,
                    backend,
                    ready,
                    certificate(host.certificate.as_ref()),
                    host.problems.len().to_string(),
                    ingress,
                ]);
            }
        }
        table
    })?;
    if !matches!(format, OutputFormat::Json | OutputFormat::Yaml) {
        for (index, line) in problem_lines(&listed.known).iter().enumerate() {
            (index == 0).then(|| output::print_line("")).transpose()?;
            output::print_line(line)?;
        }
    }
    Ok(())
}

fn cells(route: &ListedRoute) -> [String; 4] {
    let ready = route.endpoints.map_or("-".to_owned(), |count| count.to_string());
    [route.path.clone(), route.backend.clone(), ready, route.ingress.clone()]
}

/// Each problem once, after those who have it.
fn problem_lines(listed: &HostList) -> Vec<String> {
    let mut problems: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for host in &listed.hosts {
        for problem in &host.problems {
            problems.entry(problem.clone()).or_default().push(host.host.clone());
        }
    }
    let unserved = format!("not served: {}", clause(&HostCause::Unserved.sentence()));
    for (names, problem) in
        [(&listed.unserved, unserved.as_str()), (&listed.unread_traefik_labels, UNREAD_LABELS)]
    {
        for name in names {
            problems.entry(problem.to_owned()).or_default().push(name.clone());
        }
    }
    let line = |(problem, names): (String, Vec<String>)| match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more: {problem}", first.join(", "), rest.len())
        }
        _ => format!("{}: {problem}", names.join(", ")),
    };
    problems.into_iter().map(line).collect()
}

/// Who has signed a certificate, and until when it is valid.
fn certificate(certificate: Option<&HostCertificate>) -> String {
    match certificate {
        None => "-".to_owned(),
        Some(certificate) if certificate.self_signed => "self-signed".to_owned(),
        Some(HostCertificate { issuer, not_after, .. }) => {
            format!("{issuer}, until {}", not_after.strftime("%Y-%m-%d"))
        }
    }
}

async fn logs(client: &DaemonClient, global: &Global, options: &IngressLogs) -> anyhow::Result<()> {
    let status = client.get_as::<Status>("/pontoon/v1/status").await.unwrap_or_default();
    // The directory is the daemon's option. Without a daemon, try this command's.
    let directory = status.known.ingress_logs.get().map(PathBuf::from);
    let directory = directory.unwrap_or(ProxyPaths::new(&global.data_dir, &global.run_dir).logs);
    let is_wanted = |request: &Value| {
        options.host.as_ref().is_none_or(|host| text(&request["host"]).eq_ignore_ascii_case(host))
    };
    let (mut last, mut log) = (LastRequests::default(), None);
    for name in [ROTATED_ACCESS_LOG, ACCESS_LOG] {
        log = LogFile::open(&directory.join(name))?;
        for request in log.iter_mut().flatten().filter(is_wanted) {
            last.add(request, options.tail);
        }
    }
    if last.requests.is_empty() && options.tail > 0 {
        output::note(
            "no matching requests on this node; each node only logs the requests it serves",
        );
    }
    last.requests.values().try_for_each(|request| print_request(global.output, request))?;
    if !options.follow {
        return Ok(());
    }
    loop {
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        let newest = LogFile::open(&directory.join(ACCESS_LOG))?;
        log.iter_mut()
            .flatten()
            .filter(is_wanted)
            .try_for_each(|request| print_request(global.output, &request))?;
        if newest.as_ref().is_some_and(|new| log.as_ref().is_none_or(|old| old.inode != new.inode))
        {
            log = newest;
        }
    }
}

fn print_request(format: OutputFormat, request: &Value) -> anyhow::Result<()> {
    if format == OutputFormat::Json {
        return Ok(output::print_json(&request.to_string())?);
    }
    if format == OutputFormat::Yaml {
        return output::print_document(format, &Value::Array(vec![request.clone()]));
    }
    let [time, client, status, method, host, path, bytes, endpoint] =
        ["time", "client", "status", "method", "host", "path", "bytes", "endpoint"]
            .map(|field| text(&request[field]));
    let milliseconds = request["micros"].as_f64().unwrap_or_default() / 1_000.0;
    let error = request["error"].as_str().unwrap_or_default();
    let line = format!(
        "{time} {client} {status} {method} {host}{path} {bytes}B {milliseconds:.1}ms {endpoint} {error}"
    );
    Ok(output::print_line(line.trim_end())?)
}

/// The newest requests by time. The file has them in batches, each from one thread of the proxy.
#[derive(Default)]
struct LastRequests {
    /// By how often the clock was set back before, the time, and the number of the line.
    requests: BTreeMap<(u64, Timestamp, u64), Value>,
    clock_steps: u64,
    latest: Timestamp,
    lines: u64,
}

impl LastRequests {
    fn add(&mut self, request: Value, most: usize) {
        let time = request["time"].as_str().and_then(|time| time.parse().ok());
        let time = time.unwrap_or(self.latest);
        if self.latest.duration_since(time) > DISORDER_MAX {
            (self.clock_steps, self.latest) = (self.clock_steps + 1, time);
        }
        (self.latest, self.lines) = (self.latest.max(time), self.lines + 1);
        self.requests.insert((self.clock_steps, time, self.lines), request);
        if self.requests.len() > most {
            self.requests.pop_first();
        }
    }
}

/// The requests in a log file that may grow.
struct LogFile {
    reader: BufReader<File>,
    inode: u64,
    /// The beginning of a line whose end has not been written yet.
    line: Vec<u8>,
}

impl LogFile {
    /// The file belongs to the proxy's user, who must not lead root to another one.
    fn open(path: &Path) -> anyhow::Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match rustix::fs::open(path, flags, Mode::empty()).map_err(std::io::Error::from)
        {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => File::from(opened.with_context(|| format!("read {}", path.display()))?),
        };
        Ok(Some(Self {
            inode: file.metadata()?.ino(),
            reader: BufReader::new(file),
            line: Vec::new(),
        }))
    }
}

impl Iterator for LogFile {
    type Item = Value;

    /// Skips lines that a full disk has cut.
    fn next(&mut self) -> Option<Value> {
        while self.reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line).ok()? > 0
        {
            if (self.line.ends_with(b"\n") || self.line.len() as u64 >= LINE_BYTES_MAX)
                && let Ok(request) = serde_json::from_slice(&std::mem::take(&mut self.line))
            {
                return Some(request);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The numbers of the last lines, of which each has one of these times.
    fn last(seconds: &[i64], most: usize) -> Vec<u64> {
        let mut last = LastRequests::default();
        for (line, second) in seconds.iter().enumerate() {
            let time = Timestamp::from_second(*second).unwrap().to_string();
            last.add(json!({"time": time, "line": line}), most);
        }
        last.requests.values().filter_map(|request| request["line"].as_u64()).collect()
    }

    #[test]
    fn the_batches_of_threads_are_merged_by_time() {
        assert_eq!(last(&[1, 2, 3, 1, 2, 2], 9), [0, 3, 1, 4, 5, 2]);
        assert_eq!(last(&[1, 2, 3, 1, 2, 2], 2), [5, 2]);
        assert!(last(&[1], 0).is_empty());
    }

    #[test]
    fn the_lines_of_a_clock_that_was_ahead_hide_no_later_ones() {
        assert_eq!(last(&[9_000, 9_001, 2, 1], 3), [1, 3, 2]);
    }
}
