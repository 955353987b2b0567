//! The process that does one job. Its standard input is a socket to the client, and its standard
//! output is that of the [stream](crate::stream).

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fs, process, thread};

use parking_lot::Mutex;
use rustix::process::{getpriority_process, setpriority_process};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::{Error, Result};
use crate::halt::{Halt, catching};
use crate::meter::Caller;
use crate::protocol::{Answer, Event, Job, line};
use crate::results::Progress;
use crate::signing::RemoteSigner;
use crate::store::Store;
use crate::{job, storage};

/// The name under which this binary does a job.
pub(crate) const NAME: &str = "pontoon-restic";
/// How long a cancelled job has to release its lock.
const GRACE: Duration = Duration::from_secs(5);
/// The niceness of work in the background. The kernel derives the priority on disks from it.
const BACKGROUND: i32 = 10;
/// When memory runs out, a backup should go before an application, and long before the daemon.
const OOM_SCORE: &str = "1000";

/// Does a job and exits, if this process was started for that. Call it first in `main`.
pub fn run_if_restic() {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return;
    }
    // The job works without these.
    fs::write("/proc/self/comm", NAME).ok();
    fs::write("/proc/self/oom_score_adj", OOM_SCORE).ok();
    // A panic becomes the job's error.
    std::panic::set_hook(Box::new(|_| {}));

    let halt = Arc::new(Halt::default());
    let socket = watch_signals(&halt).and_then(|()| io::stdin().as_fd().try_clone_to_owned());
    let served = socket.and_then(|socket| {
        let stream = io::stdout().as_fd().try_clone_to_owned()?;
        serve(socket.into(), stream.into(), &halt, exit_soon)
    });
    process::exit(i32::from(served.is_err()));
}

/// Ends a cancelled job that is stuck in a request.
fn exit_soon() {
    thread::sleep(GRACE);
    process::exit(1);
}

/// Lets signals cancel the job, so that it leaves no lock.
fn watch_signals(halt: &Arc<Halt>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut terminate, mut interrupt) = {
        let _context = runtime.enter();
        // restic sends this one to the holder of a lock, to see whether it is alive.
        drop(signal(SignalKind::hangup())?);
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
    };

    let halt = Arc::clone(halt);
    let watch = move || {
        runtime.block_on(async {
            tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        });
        halt.cancel();
        exit_soon();
    };
    thread::Builder::new().spawn(watch).map(drop)
}

/// Does the job that the client sends. Calls `on_hang_up`, on another thread, if the client leaves.
pub(crate) fn serve(
    socket: UnixStream,
    stream: UnixStream,
    halt: &Arc<Halt>,
    on_hang_up: fn(),
) -> io::Result<()> {
    let mut lines = BufReader::new(socket.try_clone()?).lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let job: Job = serde_json::from_str(&first)?;

    let (sender, answers) = mpsc::channel();
    let normal = getpriority_process(None).ok().filter(|_| job.settings.background);
    let client =
        Arc::new(Peer { socket: Mutex::new(socket), stream, answers: Mutex::new(answers), normal });
    // Weak, so that the stream ends with the job.
    let asked = Arc::downgrade(&client);
    let signer = Arc::new(RemoteSigner::new(move |question| {
        asked.upgrade().is_some_and(|client| client.send(&Event::Sign(question)).is_ok())
    }));

    let (hung_up, replies) = (Arc::clone(halt), Arc::clone(&signer));
    thread::Builder::new().spawn(move || {
        let deliver = |line: io::Result<String>| {
            let line = line.ok()?;
            match serde_json::from_str::<Answer>(&line) {
                Ok(answer) => sender.send(answer).ok(),
                Err(_) => serde_json::from_str(&line).map(|reply| replies.receive(reply)).ok(),
            }
        };
        lines.map_while(deliver).for_each(drop);
        hung_up.cancel();
        replies.close();
        drop(sender);
        on_hang_up();
    })?;

    client.set_urgent(false);
    let result = catching(|| run(&job, halt, Arc::clone(&client), signer));
    client.send(&Event::Done(result)).map_err(io::Error::other)
}

fn run(job: &Job, halt: &Arc<Halt>, client: Arc<Peer>, signer: Arc<RemoteSigner>) -> Result<Value> {
    let storage = storage::connect_through(&job.repository, signer, job.settings.stall_time())?;
    let store = Store { storage, halt: Arc::clone(halt), settings: job.settings.clone() };
    job::run(&job.repository, &job.task, &store, client)
}

/// The client, as the job sees it.
struct Peer {
    socket: Mutex<UnixStream>,
    stream: UnixStream,
    answers: Mutex<Receiver<Answer>>,
    /// The niceness that the job began with, if it is to work in the background.
    normal: Option<i32>,
}

impl Peer {
    fn send(&self, event: &Event) -> Result<()> {
        self.socket.lock().write_all(&line(event)?).map_err(Error::crashed)
    }

    fn ask(&self, event: &Event) -> Result<bool> {
        self.send(event)?;
        Ok(self.answers.lock().recv().map_err(Error::crashed)?.0)
    }

    /// Sets the priority of this thread, and so of those that it starts.
    fn set_urgent(&self, is_urgent: bool) {
        if let Some(normal) = self.normal {
            // Only root may go back up. The job then merely takes longer.
            setpriority_process(None, if is_urgent { normal } else { normal.max(BACKGROUND) }).ok();
        }
    }
}

impl Caller for Peer {
    fn report(&self, progress: Progress) {
        // If the client has left, the job is being cancelled.
        self.send(&Event::Progress(progress)).ok();
    }

    fn pause(&self) -> Result<()> {
        // An application waits from now on.
        self.set_urgent(true);
        self.ask(&Event::Pause).map(drop)
    }

    fn resume(&self) -> Result<bool> {
        let has_held = self.ask(&Event::Resume);
        self.set_urgent(false);
        has_held
    }

    fn stream(&self) -> Result<&UnixStream> {
        Ok(&self.stream)
    }

    fn confirm_end(&self) -> Result<()> {
        self.ask(&Event::StreamEnded).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threads_of_a_pause_have_the_normal_priority() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let niceness = || thread::spawn(|| getpriority_process(None).unwrap()).join().unwrap();
        let ((socket, stream), (sender, answers)) = (UnixStream::pair().unwrap(), mpsc::channel());
        (0..2).for_each(|_| sender.send(Answer(true)).unwrap());
        let normal = niceness();
        let peer =
            Peer { socket: socket.into(), stream, answers: answers.into(), normal: Some(normal) };

        peer.set_urgent(false);
        peer.pause().unwrap();
        assert_eq!(niceness(), normal);
        peer.resume().unwrap();
        assert_eq!(niceness(), normal.max(BACKGROUND));
    }
}
