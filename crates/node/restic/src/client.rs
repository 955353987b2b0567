//! The calls on a repository.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use crate::child;
use crate::error::{Error, Reason};
use crate::protocol::{Answer, Event, Job, Task, line};
use crate::repository::Repository;
use crate::requests::{Backup, Restore, Subset};
use crate::results::{Checked, Opened, Progress, Pruned, Restored, Saved, Snapshot};
use crate::settings::Settings;

/// How many threads `rustic_core` prunes and checks with. Each keeps a pack in memory.
const LIBRARY_THREADS: &str = "3";

/// Stops the writers of a backup's sources, so that the snapshot shows one moment.
pub trait Pause: Send + Sync {
    /// Returns once nothing writes to the sources. An error, which says why, fails the backup.
    ///
    /// A backup pauses up to three times, and never waits for the target during a pause. The
    /// limit on a pause's length is the implementer's: let the writers go on when it is reached.
    fn pause(&self) -> BoxFuture<'_, Result<Box<dyn Paused>, String>>;
}

/// A pause. Dropping it must end the pause too, because a backup can fail or be cancelled.
pub trait Paused: Send {
    /// Lets the writers go on. Returns whether they were stopped all the time until now.
    fn resume(self: Box<Self>) -> BoxFuture<'static, bool>;
}

/// Works on a repository. It holds no connection, thread or process between calls.
///
/// Dropping a call's future stops the work, and leaves the repository sound.
#[derive(Clone)]
pub struct Client {
    repository: Repository,
    pub(crate) settings: Settings,
    is_in_process: bool,
    report: Option<Arc<dyn Fn(Progress) + Send + Sync>>,
}

impl Client {
    /// A client that runs each call in a child process: see [`crate::run_if_restic`].
    pub fn new(repository: Repository) -> Self {
        Self { repository, settings: Settings::default(), is_in_process: false, report: None }
    }

    /// Runs the calls in threads of this process instead: for tests, whose program cannot be the
    /// child.
    pub fn in_process(self) -> Self {
        Self { is_in_process: true, ..self }
    }

    /// Calls `report` when the phase changes, and up to four times a second within a phase.
    pub fn on_progress(self, report: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        Self { report: Some(Arc::new(report)), ..self }
    }

    /// Gives the work a low priority for the CPU and the disks: for what nobody waits for.
    pub fn in_background(mut self) -> Self {
        self.settings.background = true;
        self
    }

    /// For how long a target that fails or moves no data is tried again. By default two minutes.
    /// Choose some seconds where a person waits to hear whether a target works.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.settings.patience = patience;
        self
    }

    /// For how long to wait for a lock that excludes the call. By default ten minutes.
    pub fn lock_wait(mut self, wait: Duration) -> Self {
        self.settings.lock_wait = wait;
        self
    }

    /// Keeps encrypted copies of the index and the snapshots in this directory, so that a call
    /// fetches only the new ones. Calls can share the directory, and it can be deleted at any time.
    pub fn cache(mut self, directory: impl Into<PathBuf>) -> Self {
        self.settings.cache = Some(directory.into());
        self
    }

    /// Opens the repository, or creates it if the target is empty, and proves that it can be
    /// written. A missing bucket is not created, and a directory only if its parent exists.
    pub async fn init(&self) -> Result<Opened, Error> {
        self.call(Task::Init, None).await
    }

    /// Opens the repository, and writes nothing.
    pub async fn open(&self) -> Result<Opened, Error> {
        self.call(Task::Open, None).await
    }

    /// All snapshots, the oldest first. Takes no lock.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        self.call(Task::Snapshots, None).await
    }

    /// Makes one snapshot. It is durable when the call returns, and invisible until it is whole.
    ///
    /// With `pause`, the snapshot shows all sources as they were during one pause. Without, each
    /// file is as it was when it was read.
    pub async fn backup(&self, backup: &Backup, pause: Option<&dyn Pause>) -> Result<Saved, Error> {
        self.call(Task::Backup { backup: backup.clone(), pauses: pause.is_some() }, pause).await
    }

    /// Writes a directory of a snapshot to the disk, durably. Fails rather than skip anything.
    pub async fn restore(&self, restore: &Restore) -> Result<Restored, Error> {
        self.call(Task::Restore(restore.clone()), None).await
    }

    /// The content of a file in a snapshot, of at most 16 MiB.
    pub async fn read(&self, snapshot: &str, path: &str) -> Result<Vec<u8>, Error> {
        let task = Task::Read { snapshot: snapshot.to_owned(), path: path.to_owned() };
        BASE64_STANDARD.decode(self.call::<String>(task, None).await?).map_err(Error::crashed)
    }

    /// Removes snapshots, by their whole ids. One that is gone already is no error. Their data
    /// stays until a prune.
    pub async fn forget(&self, snapshots: &[String]) -> Result<(), Error> {
        self.call(Task::Forget(snapshots.to_vec()), None).await
    }

    /// Removes the data that no snapshot needs. Waits for running backups, and makes new ones wait.
    pub async fn prune(&self) -> Result<Pruned, Error> {
        match self.call(Task::Prune, None).await {
            Err(error) if error.reason == Reason::Full => self.call(Task::PruneInPlace, None).await,
            pruned => pruned,
        }
    }

    /// Verifies that all that the snapshots refer to is there, and reads the subset `data` of it.
    /// Damage is an error with [`crate::Reason::Damaged`]. Backups can run beside a check.
    pub async fn check(&self, data: Option<Subset>) -> Result<Checked, Error> {
        self.call(Task::Check(data), None).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        task: Task,
        pause: Option<&dyn Pause>,
    ) -> Result<T, Error> {
        serde_json::from_value(self.run(task, pause).await?).map_err(Error::crashed)
    }

    /// Boxed, so that the callers' futures stay small.
    fn run<'a>(
        &'a self,
        task: Task,
        pause: Option<&'a dyn Pause>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        let job =
            Job { repository: self.repository.clone(), settings: self.settings.clone(), task };
        Box::pin(async move {
            let job = line(&job)?;
            let (socket, child) = self.start().map_err(Error::crashed)?;
            if let Ok(Some(result)) = self.converse(socket, &job, pause).await {
                return result;
            }

            // The socket is closed by now, so the child ends if it has not yet.
            let Some(mut child) = child else { return Err(Error::crashed("its thread has ended")) };
            let status = child.wait().await.map_err(Error::crashed)?;
            Err(Error::crashed(format!(
                "its process ended with {status}; if it was killed, check the node's memory"
            )))
        })
    }

    /// Starts the worker. It ends when the socket closes, also if this process dies.
    fn start(&self) -> io::Result<(UnixStream, Option<Child>)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let ours = UnixStream::from_std(ours)?;
        if self.is_in_process {
            std::thread::Builder::new()
                .spawn(move || child::serve(theirs, &Arc::default(), || ()))?;
            return Ok((ours, None));
        }

        let mut command = Command::new("/proc/self/exe");
        command.arg0(child::NAME).env("RAYON_NUM_THREADS", LIBRARY_THREADS);
        command.envs([pontoon_egress::variable_for_child()]);
        command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
        Ok((ours, Some(command.spawn()?)))
    }

    /// Sends the job and serves its events. Returns its result, or `None` if the worker has died.
    async fn converse(
        &self,
        mut socket: UnixStream,
        job: &[u8],
        pause: Option<&dyn Pause>,
    ) -> io::Result<Option<Result<Value, Error>>> {
        let (reader, mut writer) = socket.split();
        writer.write_all(job).await?;

        let (mut lines, mut paused) = (BufReader::new(reader).lines(), None);
        while let Some(event) = lines.next_line().await? {
            let answer = match (serde_json::from_str(&event)?, pause) {
                (Event::Done(result), _) => return Ok(Some(result)),
                (Event::Progress(progress), _) => {
                    self.report.iter().for_each(|report| report(progress));
                    continue;
                }
                (Event::Pause, None) => return Ok(None),
                (Event::Pause, Some(pause)) => match pause.pause().await {
                    Ok(guard) => paused.replace(guard).is_none(),
                    Err(why) => return Ok(Some(Err(Error::new(Reason::NotPaused, why)))),
                },
                (Event::Resume, _) => match paused.take() {
                    Some(guard) => guard.resume().await,
                    None => false,
                },
            };
            writer.write_all(&line(&Answer(answer)).map_err(io::Error::other)?).await?;
        }
        Ok(None)
    }
}
