//! `GET /containers/{id}/logs`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use http::Response;
use jiff::Timestamp;
use pontoon_agent::{ContainerKey, EndedTaskLog, EndedTasks};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::id;
use pontoon_docker_types::spec::LogDriver;
use pontoon_docker_types::stream::{FrameKind, StreamFormat, output};
use pontoon_engine::containers::{FoundContainer, LogConfigBody, others};
use pontoon_go_compat::json as go_json;
use pontoon_http::Body;
use pontoon_logs::{LogOptions, read_log};

use super::inspect::describe;
use super::view::complete_view;
use crate::server::DockerServer;
use crate::system::moment;

/// Where a log is, and whether more can follow.
pub(super) struct LogFile {
    path: PathBuf,
    has_terminal: bool,
    /// What clients that want details get before each line.
    details: String,
    is_running: Box<dyn Fn() -> bool + Send + Sync>,
}

impl LogFile {
    pub(super) async fn of(server: &DockerServer, found: &FoundContainer) -> DockerResult<Self> {
        match found {
            FoundContainer::Own(container) => {
                let path = container.directory.log();
                let has_terminal = container.read(|record| record.request.config().tty);
                let container = Arc::clone(container);
                // A container that restarts goes on with the same log.
                let is_running = Box::new(move || container.read(|record| record.run.is_active()));
                Ok(Self { path, has_terminal, details: String::new(), is_running })
            }
            FoundContainer::Other(container) => {
                let agent = server.engine.access().await?;
                let pod = container.pod.metadata.uid.clone().unwrap_or_default();
                let key = ContainerKey { pod, container: container.container.clone() };
                let path = agent.log_of_run(&key, container.restarts);
                let has_terminal = has_terminal(found);
                Ok(Self {
                    path,
                    has_terminal,
                    details: String::new(),
                    is_running: Box::new(move || agent.is_running(&key)),
                })
            }
        }
    }

    /// The log of an earlier run of a pod's container, which had an id of its own: of the run
    /// before the present one, or of a task in the history of its service.
    pub(super) async fn of_previous_run(server: &DockerServer, wanted: &str) -> Option<Self> {
        let agent = server.engine.access().await.ok()?;
        for container in others(&server.engine).await {
            let uid = container.pod.metadata.uid.clone().unwrap_or_default();
            let Some(previous) = container.restarts.checked_sub(1) else { continue };
            if id::container_id(&uid, &container.container, previous) == wanted {
                let key = ContainerKey { pod: uid, container: container.container.clone() };
                let path = agent.log_of_run(&key, previous);
                let has_terminal = has_terminal(&FoundContainer::Other(Box::new(container)));
                return Some(Self {
                    path,
                    has_terminal,
                    details: String::new(),
                    is_running: Box::new(|| false),
                });
            }
        }

        let (ended, wanted) = (EndedTasks::new(&server.engine.data_dir()), wanted.to_owned());
        let log = pontoon_blocking::spawn(move || ended.log(&wanted)).await.ok()??;
        let EndedTaskLog { path, has_terminal } = log;
        Some(Self { path, has_terminal, details: String::new(), is_running: Box::new(|| false) })
    }
}

/// Whether a container has a terminal, whose output is one stream.
pub(super) fn has_terminal(found: &FoundContainer) -> bool {
    match found {
        FoundContainer::Own(container) => container.read(|record| record.request.config().tty),
        FoundContainer::Other(local) => {
            let spec = local.pod.spec.as_ref();
            let mut containers = spec.into_iter().flat_map(|spec| &spec.containers);
            containers
                .any(|container| container.name == local.container && container.tty == Some(true))
        }
    }
}

/// What a client wants of a log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogSelection {
    pub stdout: bool,
    pub stderr: bool,
    pub timestamps: bool,
    /// Labels before each line. Without any, the space after them stays.
    pub details: bool,
    pub until: Option<Timestamp>,
}

/// Responds with the log of a container.
pub(super) async fn of_container(
    server: &DockerServer,
    call: &DockerCall,
    found: &FoundContainer,
) -> DockerResult<Response<Body>> {
    let view = complete_view(server, found).await;
    let config = go_json::decode::<LogConfigBody>(&mut view.host["LogConfig"].clone());
    let driver = LogDriver::from(config.unwrap_or_default());
    if driver.is_none() {
        return Err(DockerError::unsupported("configured logging driver does not support reading"));
    }
    let mut file = LogFile::of(server, found).await?;
    if call.flag("details") {
        file.details = driver.details(&describe(&view, None, Vec::new()));
    }
    logs(call, file)
}

/// Responds with a log.
pub(super) fn logs(call: &DockerCall, file: LogFile) -> DockerResult<Response<Body>> {
    let time = |name| -> DockerResult<Option<Timestamp>> {
        let nanoseconds = moment(call, name)?.filter(|nanoseconds| *nanoseconds > 0);
        Ok(nanoseconds.and_then(|nanoseconds| Timestamp::from_nanosecond(nanoseconds.into()).ok()))
    };
    let selection = LogSelection {
        stdout: call.flag("stdout"),
        stderr: call.flag("stderr"),
        timestamps: call.flag("timestamps"),
        details: call.flag("details"),
        until: time("until")?,
    };
    if !selection.stdout && !selection.stderr {
        let why = "Bad parameters: you must choose at least one stream";
        return Err(DockerError::bad_request(why));
    }
    let options = LogOptions {
        follow: call.flag("follow"),
        tail: call.parameter("tail").and_then(tail),
        since: time("since")?,
        ..LogOptions::default()
    };
    let format = StreamFormat::of_terminal(file.has_terminal);
    Ok(output(call, format, read(file, options, selection, format)))
}

/// How many lines a client wants. Anything but a number means all.
fn tail(text: &str) -> Option<u64> {
    text.parse().ok()
}

/// Reads a log in the format of attached clients.
pub(super) fn read(
    file: LogFile,
    options: LogOptions,
    selection: LogSelection,
    format: StreamFormat,
) -> impl Stream<Item = io::Result<Bytes>> + Send + use<> {
    let LogFile { path, is_running, details, .. } = file;
    let options = LogOptions { entries: true, ..options };
    let entries = read_log(path, options, is_running);
    let writer = LogConverter { selection, format, details, continues: [false; 2] };
    futures::stream::unfold(Some((entries, writer)), |state| async move {
        let (mut entries, mut writer) = state?;
        loop {
            match entries.next().await? {
                Err(error) => return Some((Err(error), None)),
                Ok(piece) => {
                    let (text, is_end) = writer.convert(&piece);
                    if !text.is_empty() {
                        return Some((Ok(text), (!is_end).then_some((entries, writer))));
                    }
                    if is_end {
                        return None;
                    }
                }
            }
        }
    })
}

/// Converts the entries of a log.
struct LogConverter {
    selection: LogSelection,
    format: StreamFormat,
    details: String,
    /// Whether the next entry of stdout or stderr continues a line.
    continues: [bool; 2],
}

impl LogConverter {
    /// Converts complete entries. Returns whether the client wants no later entries.
    fn convert(&mut self, entries: &[u8]) -> (Bytes, bool) {
        let mut text = BytesMut::new();
        for entry in entries.split(|byte| *byte == b'\n').filter(|entry| !entry.is_empty()) {
            let mut parts = entry.splitn(4, |byte| *byte == b' ');
            let [time, stream, tag] = [(); 3].map(|()| parts.next().unwrap_or_default());
            if self.selection.until.is_some_and(|until| is_after(time, until)) {
                return (text.freeze(), true);
            }
            let is_stderr = stream == b"stderr";
            let (kind, is_wanted) = match is_stderr {
                true => (FrameKind::Stderr, self.selection.stderr),
                false => (FrameKind::Stdout, self.selection.stdout),
            };
            if !is_wanted {
                continue;
            }
            let mut line = Vec::new();
            let continues = &mut self.continues[usize::from(is_stderr)];
            if !*continues {
                if self.selection.timestamps {
                    line.extend_from_slice(time);
                    line.push(b' ');
                }
                if self.selection.details {
                    line.extend_from_slice(self.details.as_bytes());
                    line.push(b' ');
                }
            }
            line.extend_from_slice(parts.next().unwrap_or_default());
            *continues = tag == b"P";
            if !*continues {
                line.push(b'\n');
            }
            text.extend_from_slice(&self.format.encode(kind, &line));
        }
        (text.freeze(), false)
    }
}

/// Whether an entry of this time was written later.
fn is_after(time: &[u8], until: Timestamp) -> bool {
    let time = std::str::from_utf8(time).ok().and_then(|time| time.parse::<Timestamp>().ok());
    time.is_some_and(|time| time > until)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &[u8] = b"2024-01-01T00:00:01Z stdout F one\n2024-01-01T00:00:02Z stderr F two\n\
        2024-01-01T00:00:03Z stdout P thr\n2024-01-01T00:00:04Z stdout F ee\n";

    fn convert(selection: LogSelection, format: StreamFormat) -> String {
        let mut writer =
            LogConverter { selection, format, details: String::new(), continues: [false; 2] };
        String::from_utf8(writer.convert(LOG).0.to_vec()).unwrap()
    }

    #[test]
    fn clients_get_the_lines_that_they_want() {
        let all = LogSelection { stdout: true, stderr: true, ..LogSelection::default() };
        let raw = |selection| convert(selection, StreamFormat::Raw);
        assert_eq!(raw(all), "one\ntwo\nthree\n");
        assert_eq!(raw(LogSelection { stdout: false, ..all }), "two\n");
        let described = LogSelection { timestamps: true, details: true, stderr: false, ..all };
        assert_eq!(raw(described), "2024-01-01T00:00:01Z  one\n2024-01-01T00:00:03Z  three\n");
        let until = "2024-01-01T00:00:02Z".parse().ok();
        assert_eq!(raw(LogSelection { until, ..all }), "one\ntwo\n");
        let frames = convert(all, StreamFormat::Multiplexed);
        assert!(frames.starts_with("\u{1}\0\0\0\0\0\0\u{4}one\n\u{2}\0\0\0"), "{frames:?}");
    }

    #[test]
    fn odd_numbers_of_lines_stand_for_all() {
        assert_eq!(["5", "0", "all", "-1", "ten"].map(tail), [Some(5), Some(0), None, None, None]);
    }
}
