//! The calls on a repository.

mod nested;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use crate::child;
use crate::error::{Error, Reason};
use crate::protocol::{Answer, Event, Job, Task, line};
use crate::repository::Repository;
use crate::requests::{Backup, Restore, Subset};
use crate::results::{
    Checked, Opened, PackMark, Progress, Pruned, Restored, Saved, SavedFiles, Snapshot,
};
use crate::settings::Settings;
use crate::signing::Signer;
use crate::stream::Stream;

type TaskRunner = dyn Fn(Task) -> BoxFuture<'static, Result<Value, Error>> + Send + Sync;

static SIMULATED: OnceLock<Box<TaskRunner>> = OnceLock::new();

/// Gives the tasks of all clients in this process to `runner` instead of a child process. It is only
/// for simulations, which need a repeatable order of events. Only the first call has an effect.
pub fn simulate_tasks(
    runner: impl Fn(Task) -> BoxFuture<'static, Result<Value, Error>> + Send + Sync + 'static,
) {
    SIMULATED.get_or_init(|| Box::new(runner));
}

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
    signer: Option<Arc<dyn Signer>>,
    report: Option<Arc<dyn Fn(Progress) + Send + Sync>>,
}

impl Client {
    /// A client that runs each call in a child process: see [`crate::run_if_restic`].
    pub fn new(repository: Repository) -> Self {
        Self {
            repository,
            settings: Settings::default(),
            is_in_process: false,
            signer: None,
            report: None,
        }
    }

    /// Runs the calls in threads of this process instead: for tests, whose program cannot be the
    /// child.
    pub fn in_process(self) -> Self {
        Self { is_in_process: true, ..self }
    }

    /// Names the lender of a repository to which access is temporary.
    pub fn signed_by(self, signer: Arc<dyn Signer>) -> Self {
        Self { signer: Some(signer), ..self }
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
    pub fn retry_timeout(mut self, retry_timeout: Duration) -> Self {
        self.settings.retry_timeout = retry_timeout;
        self
    }

    /// For how long to wait for a lock that excludes the call. By default ten minutes.
    pub fn lock_wait(mut self, wait: Duration) -> Self {
        self.settings.lock_wait = wait;
        self
    }

    /// Caches encrypted metadata in this directory, for backups and for listing snapshots. Calls
    /// and repositories can share the directory, and it can be deleted at any time.
    pub fn cache(mut self, directory: impl Into<PathBuf>) -> Self {
        self.settings.cache = Some(directory.into());
        self
    }

    /// How many bytes a restore may take. By default, all that its disk has.
    pub fn room(mut self, bytes: u64) -> Self {
        self.settings.room = Some(bytes);
        self
    }

    /// Lets a restore leave out the files whose data is lost: see [`Restored::left_out`].
    pub fn skip_damaged(mut self, skips: bool) -> Self {
        self.settings.skips_damaged = skips;
        self
    }

    /// Lets a restore return before its files are durable: for temporary files, which a crash makes
    /// useless anyway. A sync waits for everything that any program has written to the file system.
    pub fn without_sync(mut self) -> Self {
        self.settings.syncs_restores = false;
        self
    }

    /// Lets a prune go on although these snapshots, which a check has named, are damaged. It keeps
    /// what can be restored of them, and removes those whose own files cannot be read.
    pub fn accept_damage(mut self, snapshots: Vec<String>) -> Self {
        self.settings.accepted_damage = snapshots;
        self
    }

    /// Makes a prune fail before it removes anything, unless it can read all of these snapshots.
    /// The ids are as a root lists them, and their nested repositories are never removed.
    pub fn require_snapshots(mut self, snapshots: Vec<String>) -> Self {
        self.settings.required_snapshots = snapshots;
        self
    }

    /// Lets a prune remove or rewrite only the packs that an earlier one has returned in
    /// [`Pruned::marked`], and only if both find the same data in them unused.
    pub fn remove_only(mut self, marked: BTreeSet<PackMark>) -> Self {
        self.settings.removable_packs = Some(marked);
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

    /// Makes a snapshot in which the file [`Backup::stream`] has the bytes of `input`. If `input`
    /// fails, so does the call, with [`Reason::Local`] and without a snapshot.
    pub async fn backup_stream(
        &self,
        backup: &Backup,
        input: &mut (dyn AsyncRead + Send + Unpin),
    ) -> Result<Saved, Error> {
        let task = Task::Backup { backup: backup.clone(), pauses: false };
        self.call_with_stream(task, Stream::ToJob(input)).await
    }

    /// Writes a file of a snapshot to `output`, whose failure has [`Reason::Local`]. After an
    /// error, `output` may have a part of the file.
    pub async fn dump(
        &self,
        snapshot: &str,
        path: &str,
        output: &mut (dyn AsyncWrite + Send + Unpin),
    ) -> Result<Restored, Error> {
        let task = Task::Dump { snapshot: snapshot.to_owned(), path: path.to_owned() };
        self.call_with_stream(task, Stream::FromJob(output)).await
    }

    /// Writes a directory of a snapshot to the disk, durably. Fails rather than skip anything.
    pub async fn restore(&self, restore: &Restore) -> Result<Restored, Error> {
        self.call(Task::Restore(restore.clone()), None).await
    }

    /// Like [`Self::restore`] for several snapshots of one repository, but loads its index only
    /// once. If a snapshot is missing, nothing is written.
    pub async fn restore_all(&self, restores: &[Restore]) -> Result<(), Error> {
        self.call(Task::RestoreAll(restores.to_vec()), None).await
    }

    /// Lists a directory of a snapshot, or describes a file.
    pub async fn files(&self, snapshot: &str, path: &str) -> Result<SavedFiles, Error> {
        self.call(Task::Files { snapshot: snapshot.to_owned(), path: path.to_owned() }, None).await
    }

    /// Writes a path of a snapshot to `output` as a tar archive, in which it is called `name`.
    pub async fn archive(
        &self,
        snapshot: &str,
        path: &str,
        name: &str,
        output: &mut (dyn AsyncWrite + Send + Unpin),
    ) -> Result<(), Error> {
        let [snapshot, path, name] = [snapshot, path, name].map(str::to_owned);
        self.call_with_stream(Task::Archive { snapshot, path, name }, Stream::FromJob(output)).await
    }

    /// The content of a file in a snapshot, of at most 16 MiB.
    pub async fn read(&self, snapshot: &str, path: &str) -> Result<Vec<u8>, Error> {
        let task = Task::Read { snapshot: snapshot.to_owned(), path: path.to_owned() };
        BASE64_STANDARD.decode(self.call::<String>(task, None).await?).map_err(Error::crashed)
    }

    /// Counts the snapshots, from the first, in which each file at `path` begins with the bytes that
    /// it has in the snapshot before. The last of those can replace the earlier ones. A damaged
    /// snapshot ends the count. The snapshots must be in this repository, not in a nested one.
    pub async fn count_extensions(&self, snapshots: &[String], path: &str) -> Result<usize, Error> {
        let task = Task::CountExtensions { snapshots: snapshots.to_vec(), path: path.to_owned() };
        self.call(task, None).await
    }

    /// Removes the data that no snapshot needs. Waits for running backups, and makes new ones wait.
    pub async fn prune(&self) -> Result<Pruned, Error> {
        match self.call(Task::Prune, None).await {
            Err(error) if error.reason == Reason::Full => self.call(Task::PruneInPlace, None).await,
            pruned => pruned,
        }
    }

    /// Verifies that all that the snapshots refer to is there, and reads the subset `data` of it.
    /// Damage is a part of the result, and no error. Backups can run beside a check.
    pub async fn check(&self, data: Option<Subset>) -> Result<Checked, Error> {
        self.call(Task::Check(data), None).await
    }

    /// Mends the faults that a check has found, so that the next backup saves lost data again.
    /// Waits for running backups, and makes new ones wait.
    pub async fn repair(&self, bad_packs: &[String]) -> Result<(), Error> {
        self.call(Task::Repair(bad_packs.to_vec()), None).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        task: Task,
        pause: Option<&dyn Pause>,
    ) -> Result<T, Error> {
        serde_json::from_value(self.run(task, pause, None).await?).map_err(Error::crashed)
    }

    pub(crate) async fn call_with_stream<T: DeserializeOwned>(
        &self,
        task: Task,
        stream: Stream<'_>,
    ) -> Result<T, Error> {
        serde_json::from_value(self.run(task, None, Some(stream)).await?).map_err(Error::crashed)
    }

    /// Boxed, so that the callers' futures stay small.
    fn run<'a, 's: 'a>(
        &'a self,
        task: Task,
        pause: Option<&'a dyn Pause>,
        stream: Option<Stream<'s>>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        if let Some(runner) = SIMULATED.get() {
            return runner(task);
        }
        let job =
            Job { repository: self.repository.clone(), settings: self.settings.clone(), task };
        Box::pin(async move {
            let job = line(&job)?;
            let (socket, their_socket) = socket_pair().map_err(Error::crashed)?;
            let (mut data, their_data) = socket_pair().map_err(Error::crashed)?;
            let child = self.start(their_socket, their_data).map_err(Error::crashed)?;

            let pumping = async {
                let Some(stream) = stream else { return Ok(()) };
                stream.pump(&mut data).await
            };
            let working = async {
                match self.converse(socket, &job, pause).await {
                    Ok(Some(result)) => result,
                    _ => Err(cause_of_death(child).await),
                }
            };
            Ok(tokio::try_join!(working, pumping)?.0)
        })
    }

    /// Starts the worker. It ends when the socket closes, also if this process dies.
    fn start(&self, socket: OwnedFd, stream: OwnedFd) -> io::Result<Option<Child>> {
        if self.is_in_process {
            let serve = move || child::serve(socket.into(), stream.into(), &Arc::default(), || ());
            std::thread::Builder::new().spawn(serve)?;
            return Ok(None);
        }

        let mut command = Command::new("/proc/self/exe");
        command.arg0(child::NAME);
        command.envs([pontoon_egress::variable_for_child()]);
        command.stdin(socket).stdout(stream).spawn().map(Some)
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
        let mut replies = FuturesUnordered::new();
        loop {
            let event = tokio::select! {
                event = lines.next_line() => event?,
                Some(reply) = replies.next() => {
                    writer.write_all(&line(&reply).map_err(io::Error::other)?).await?;
                    continue;
                }
            };
            let Some(event) = event else { return Ok(None) };

            let answer = match (serde_json::from_str(&event)?, pause) {
                (Event::Done(result), _) => return Ok(Some(result)),
                (Event::Progress(progress), _) => {
                    self.report.iter().for_each(|report| report(progress));
                    continue;
                }
                (Event::Sign(question), _) => {
                    let Some(signer) = &self.signer else {
                        return Ok(Some(Err(Error::crashed(crate::signing::CONNECTION_LOST))));
                    };
                    replies.push(question.put_to(&**signer));
                    continue;
                }
                // A stream that fails ends the call before its socket closes.
                (Event::StreamEnded, _) => true,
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
    }
}

/// Our end of a new socket, and the worker's.
fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, theirs.into()))
}

/// The worker's socket is closed by now, so the child ends if it has not yet.
async fn cause_of_death(child: Option<Child>) -> Error {
    let Some(mut child) = child else { return Error::crashed("its thread has ended") };
    child.wait().await.map_or_else(Error::crashed, |status| {
        Error::crashed(format!(
            "its process ended with {status}; if it was killed, check the node's memory"
        ))
    })
}
