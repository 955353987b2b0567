//! `pontoon logs` for an application: the logs of all its pods, with a prefix for each.

mod pod;
mod search;
mod sources;
mod stream;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io::{BufWriter, Write};
use std::time::Duration;

use anyhow::bail;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use pontoon_backoff::{Backoff, Schedule};
use serde_json::json;
use tokio::time::Instant;

use super::pod_problem;
use super::resolver::{Application, Target, may_be_pod};
use crate::cli::{Global, Logs, OutputFormat};
use crate::client::{DaemonClient, explain_not_found, is_not_found, suggest_namespace};
use crate::output::{self, Stdout};
use sources::LogSource;
use stream::{LogLine, LogStream};

/// The most logs that are read at the same time.
const STREAMS_MAX: usize = 100;
/// Standard output alone would make a system call for each line.
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;
/// How often the pods are listed while their logs are followed.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// The pauses before a log that has failed repeatedly is read again.
const BACKOFF: Schedule = Schedule::new(LIST_INTERVAL, Duration::from_secs(16));

/// `pontoon logs`.
pub(super) async fn run(global: &Global, options: &Logs) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, &options.choice.cluster).await?;
    if options.since.is_some() || options.until.is_some() || options.grep.is_some() {
        return search::run(&client, global.output, options).await;
    }
    let target = Target::choose(&client, &options.choice, options.name.as_deref()).await?;
    let result = print(&client, global.output, &target, options).await;
    result.map_err(|error| suggest_namespace(&target.namespace, error))
}

/// Prints the log of the pod with this name, or else the logs of the application.
///
/// # Errors
/// When there is neither; without `--follow` also when a log cannot be read.
async fn print(
    client: &DaemonClient,
    output: OutputFormat,
    target: &Target,
    options: &Logs,
) -> anyhow::Result<()> {
    let Target { namespace, name, .. } = target;
    let resolve = || Application::resolve(client, namespace, name);
    // Even where no pod can have the name, its request shows whether the user may read logs.
    let early = async { if may_be_pod(name) { None } else { Some(resolve().await) } };
    let (opened, early) = tokio::join!(pod::open(client, target, options), early);
    let missing = match opened {
        Ok(log) => return pod::print(log).await,
        Err(error) if is_not_found(&error) => error,
        Err(error) => return Err(pod_problem::explain(client, namespace, name, error).await),
    };
    let found = match early {
        Some(found) => found?,
        None => resolve().await?,
    };
    let Some(application) = &found else {
        let list = format!("ps -A{}", client.advice());
        let error = explain_not_found("pod or application", target.title(), &list)(missing);
        return Err(pod_problem::explain(client, namespace, name, error).await);
    };

    application.note_sleep(client).await;
    let options = &options_for(application, options);
    let logs = ApplicationLogs { client, output, options, application };
    if options.follow && !options.previous { logs.follow().await } else { logs.merge().await }
}

/// The name of a sidecar selects its container.
fn options_for(application: &Application, options: &Logs) -> Logs {
    let container = options.container.clone().or_else(|| application.sidecar.clone());
    Logs { container, ..options.clone() }
}

struct ApplicationLogs<'a> {
    client: &'a DaemonClient,
    output: OutputFormat,
    options: &'a Logs,
    application: &'a Application,
}

/// How far a container's log has been followed.
#[derive(Default)]
struct Progress {
    is_open: bool,
    /// The time of the last line that was printed.
    printed: Option<Timestamp>,
    /// The `restartCount` of the run whose log is complete.
    finished_run: Option<u64>,
    /// The limit on the lines that there were before the command began, and the run that it is for.
    tail: Option<(u64, u64)>,
    /// `None` for the first retry, which is not delayed.
    backoff: Option<Backoff>,
    not_before: Option<Instant>,
}

impl Progress {
    /// The limit on the old lines of a log. All lines of a later run are new.
    fn tail(&self, source: &LogSource) -> Option<u64> {
        self.tail.filter(|(_, run)| *run == source.run).map(|(lines, _)| lines)
    }

    fn is_due(&self, source: &LogSource) -> bool {
        !self.is_open
            && self.finished_run != Some(source.run)
            && self.not_before.is_none_or(|time| time <= Instant::now())
    }

    /// Notes that the stream has ended, with the line at `printed`.
    fn end(
        &mut self,
        source: &LogSource,
        printed: Option<Timestamp>,
        error: Option<anyhow::Error>,
    ) {
        if printed != self.printed {
            self.backoff = None;
        }
        (self.is_open, self.printed) = (false, printed);
        match error {
            // The log of a container that ran is read once more: its node may have closed it early.
            None => self.finished_run = (!source.is_running).then_some(source.run),
            Some(error) if self.backoff.is_none() && !is_not_found(&error) => {
                output::note(&format!("{}: {error:#}; trying again", source.prefix));
            }
            Some(_) => {}
        }
        self.not_before =
            self.backoff.as_mut().map(|backoff| Instant::now() + backoff.next_delay());
        self.backoff.get_or_insert(BACKOFF.start());
    }
}

impl ApplicationLogs<'_> {
    fn write_line(
        &self,
        out: &mut impl Write,
        source: &LogSource,
        line: &LogLine,
    ) -> std::io::Result<()> {
        if self.output == OutputFormat::Json {
            let (time, text) = (line.time.to_string(), String::from_utf8_lossy(&line.text));
            let (pod, container) = (&source.pod, &source.container);
            let entry = json!({"pod": pod, "container": container, "time": time, "line": text});
            return output::write_json(out, &entry.to_string());
        }
        out.write_all(&[source.prefix.as_bytes(), b" | ", &line.text[..], b"\n"].concat())
    }

    fn note_limit(&self) {
        let name = &self.application.name;
        output::note(&format!(
            "{name} has too many containers; showing logs from only {STREAMS_MAX} of them. To \
             narrow the list, specify a pod or use --container"
        ));
    }

    /// Prints what the logs have now, in the order of time. It holds one line of each.
    async fn merge(&self) -> anyhow::Result<()> {
        let mut sources = sources::list(self.application, self.client, self.options).await?;
        if sources.is_empty() {
            let name = &self.application.name;
            if self.options.previous {
                bail!("{name} has no earlier run, because none of its containers has restarted");
            }
            let argument = self.client.argument(&self.application.namespace, name);
            bail!("{name} has no matching logs yet; check its status with `pontoon ps {argument}`");
        }
        if sources.len() > STREAMS_MAX {
            self.note_limit();
            sources.truncate(STREAMS_MAX);
        }
        let mut query = format!("previous={}", self.options.previous);
        query.extend(self.options.tail.map(|lines| format!("&tailLines={lines}")));
        let opened = sources.iter().map(|source| LogStream::open(self.client, source, &query));
        let opened = futures::future::join_all(opened).await;
        let mut failures = 0;
        let mut fail = |index: usize, error: anyhow::Error| {
            // A pod may be deleted at any time.
            if !is_not_found(&error) {
                output::note(&format!("{}: {error:#}", sources[index].prefix));
                failures += 1;
            }
        };
        let mut streams = Vec::new();
        for (index, stream) in opened.into_iter().enumerate() {
            streams.push(stream.map_err(|error| fail(index, error)).ok());
        }
        let mut out = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, Stdout);
        let mut next_lines = BinaryHeap::new();
        let mut to_read: Vec<usize> = (0..streams.len()).collect();
        loop {
            while let Some(index) = to_read.pop() {
                let Some(stream) = &mut streams[index] else { continue };
                // A slow node must not hold back the lines so far.
                if !stream.has_buffered_line() {
                    out.flush()?;
                }
                match stream.next_line().await {
                    Ok(line) => next_lines.extend(line.map(|line| Reverse((line, index)))),
                    Err(error) => fail(index, error),
                }
            }
            let Some(Reverse((line, index))) = next_lines.pop() else { break };
            self.write_line(&mut out, &sources[index], &line)?;
            to_read.push(index);
        }
        out.flush()?;
        if failures > 0 {
            bail!("{failures} of {} logs could not be read", sources.len());
        }
        Ok(())
    }

    /// Prints lines as they come, until the application and its pods are deleted.
    async fn follow(&self) -> anyhow::Result<()> {
        let mut all: BTreeMap<String, Progress> = BTreeMap::new();
        let mut readers = FuturesUnordered::new();
        let (mut tail, mut has_noted_limit) = (self.options.tail, false);
        let (mut listed, mut has_failed) = (self.list().await?, false);
        while let Some(sources) = listed {
            for source in &sources {
                let tail = tail.map(|lines| (lines, source.run));
                let new = || Progress { tail, ..Progress::default() };
                let progress = all.entry(source.id.clone()).or_insert_with(new);
                if progress.is_due(source) && readers.len() < STREAMS_MAX {
                    progress.is_open = true;
                    readers.push(self.read(
                        source.clone(),
                        progress.printed,
                        progress.tail(source),
                    ));
                } else if progress.is_due(source) && !has_noted_limit {
                    self.note_limit();
                    has_noted_limit = true;
                }
            }
            tail = None;
            let ids: BTreeSet<_> = sources.iter().map(|source| &source.id).collect();
            all.retain(|id, progress| progress.is_open || ids.contains(id));
            let mut next_list = std::pin::pin!(async {
                tokio::time::sleep(LIST_INTERVAL).await;
                self.list().await
            });
            let result = loop {
                tokio::select! {
                    result = &mut next_list => break result,
                    Some(ended) = readers.next() => {
                        let (source, printed, error) = ended?;
                        all.entry(source.id.clone()).or_default().end(&source, printed, error);
                    }
                }
            };
            if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
                output::note(&format!("list the pods: {error:#}; trying again"));
            }
            has_failed = result.is_err();
            listed = result.unwrap_or(Some(sources));
        }
        while let Some(ended) = readers.next().await {
            ended?;
        }
        Ok(())
    }

    /// The logs that there are; `None` if there will be no more.
    async fn list(&self) -> anyhow::Result<Option<Vec<LogSource>>> {
        let sources = sources::list(self.application, self.client, self.options).await?;
        let is_over = sources.is_empty() && !self.application.exists(self.client).await?;
        Ok((!is_over).then_some(sources))
    }

    /// Prints the lines of a log after the time `since` until it ends. Returns the time of the last
    /// one, and why the log has ended early.
    ///
    /// # Errors
    /// When standard output is closed.
    async fn read(
        &self,
        source: LogSource,
        since: Option<Timestamp>,
        tail: Option<u64>,
    ) -> std::io::Result<(LogSource, Option<Timestamp>, Option<anyhow::Error>)> {
        let query = match (since, tail) {
            (Some(time), _) => format!("follow=true&sinceTime={time}"),
            (None, Some(lines)) => format!("follow=true&tailLines={lines}"),
            (None, None) => "follow=true".to_owned(),
        };
        let mut printed = since;
        let mut stream = match LogStream::open(self.client, &source, &query).await {
            Ok(stream) => stream,
            Err(error) => return Ok((source, printed, Some(error))),
        };
        loop {
            match stream.next_line().await {
                Ok(Some(line)) if Some(line.time) <= since => {}
                Ok(Some(line)) => {
                    self.write_line(&mut Stdout, &source, &line)?;
                    printed = Some(line.time);
                }
                ended => return Ok((source, printed, ended.err())),
            }
        }
    }
}
