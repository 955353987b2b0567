//! `pontoon lock`: runs a command while it holds a Consul lock. Compatible with `consul lock`.

mod exclusive;
mod semaphore;

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use http::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use self::exclusive::Exclusive;
use self::semaphore::ConsulSemaphore;
use super::consul::ConsulClient;
use crate::cli::LockOptions;

/// The session's TTL: a lock is released this long after its holder has failed.
const TTL: Duration = Duration::from_secs(15);
/// The interval of session renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// The pause before the lock or a failed request is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long the command may take to exit after the lock was lost, and the server to release the
/// lock.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Acquires the lock, runs the command and releases the lock. Returns the command's exit code.
///
/// # Errors
/// When the lock cannot be acquired, or is lost.
pub(super) async fn run(options: LockOptions) -> anyhow::Result<ExitCode> {
    let consul = ConsulClient::new(&options.api)?;
    let prefix = options.prefix.trim_matches('/');
    let lock = match options.holders {
        1 => AnyLock::Exclusive(Exclusive::new(prefix)),
        limit => AnyLock::Shared(ConsulSemaphore::new(prefix, limit)),
    };
    let name = format!("pontoon lock at {}", options.prefix);
    let body = json!({"Name": name, "TTL": format!("{}s", TTL.as_secs())});
    let body = body.to_string().into_bytes();
    let response = consul.request(Method::PUT, "/v1/session/create", body).await?.json()?;
    let id = response["ID"].as_str().context("the server did not create a session")?.to_owned();
    let session = LockSession { consul, id };
    let result = lock.run(&session, &options).await;
    // If the release fails, the lock ends with the session.
    tokio::time::timeout(GRACE_PERIOD, lock.release(&session)).await.ok();
    result
}

/// The Consul session that holds the lock.
struct LockSession {
    consul: ConsulClient,
    id: String,
}

/// An exclusive lock, or a semaphore with several holders.
enum AnyLock {
    Exclusive(Exclusive),
    Shared(ConsulSemaphore),
}

impl AnyLock {
    /// Acquires the lock and runs the command until it exits or the lock is lost.
    async fn run(&self, session: &LockSession, options: &LockOptions) -> anyhow::Result<ExitCode> {
        let deadline = options.timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds));
        // Renew the session while waiting, or it would expire.
        tokio::select! {
            lost = session.renew() => return Err(lost),
            acquired = self.acquire(session, deadline) => acquired?,
        }
        let (program, arguments) = options.command.split_first().context("give a command")?;
        let mut child = Command::new(program)
            .args(arguments)
            .env("CONSUL_LOCK_HELD", "true")
            .kill_on_drop(true)
            .spawn()
            .with_context(|| match program.contains(char::is_whitespace) {
                // `consul lock` runs its argument in a shell. Not so here, because only the shell
                // would be stopped when the lock is lost.
                true => {
                    format!(
                        "run {program:?}; to run a shell command, use: pontoon lock … sh -c '…'"
                    )
                }
                false => format!("run {program}"),
            })?;
        let lost = tokio::select! {
            status = wait(&mut child) => return Ok(exit_code(status?)),
            lost = session.renew() => lost,
            lost = self.watch(session) => lost,
        };
        terminate(&mut child).await;
        Err(lost.context("the lock was lost, so the program was terminated"))
    }

    /// Waits until the lock is acquired.
    async fn acquire(
        &self,
        session: &LockSession,
        deadline: Option<Instant>,
    ) -> anyhow::Result<()> {
        match self {
            AnyLock::Exclusive(lock) => lock.acquire(session, deadline).await,
            AnyLock::Shared(semaphore) => semaphore.acquire(session, deadline).await,
        }
    }

    /// Waits until the lock is lost.
    async fn watch(&self, session: &LockSession) -> anyhow::Error {
        match self {
            AnyLock::Exclusive(lock) => lock.watch(session).await,
            AnyLock::Shared(semaphore) => semaphore.watch(session).await,
        }
    }

    /// Releases the lock, and deletes its keys if nobody else needs them.
    async fn release(&self, session: &LockSession) {
        match self {
            AnyLock::Exclusive(lock) => lock.release(session).await,
            AnyLock::Shared(semaphore) => semaphore.release(session).await,
        }
        let path = format!("/v1/session/destroy/{}", session.id);
        session.consul.request(Method::PUT, &path, Vec::new()).await.ok();
    }
}

impl LockSession {
    /// Renews the session. Returns when it has ended, or may have ended because the server does not
    /// answer.
    async fn renew(&self) -> anyhow::Error {
        let mut expires_at = Instant::now() + TTL;
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            let path = format!("/v1/session/renew/{}", self.id);
            let sent_at = Instant::now();
            let renewal = self.consul.request(Method::PUT, &path, Vec::new());
            match tokio::time::timeout_at(expires_at, renewal).await {
                Ok(Ok(response)) if response.status == StatusCode::NOT_FOUND => {
                    return anyhow!("the session has ended");
                }
                Ok(Ok(_)) => expires_at = sent_at + TTL,
                Ok(Err(error)) if sent_at >= expires_at => return error,
                // There is still time for another attempt.
                Ok(Err(_)) => {}
                Err(_) => return anyhow!("the server did not answer for {TTL:?}"),
            }
        }
    }
}

/// Awaits a future, until the deadline if there is one.
///
/// # Errors
/// When the deadline passes, or the future fails.
async fn with_deadline<T>(
    deadline: Option<Instant>,
    waiting: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let Some(deadline) = deadline else { return waiting.await };
    match tokio::time::timeout_at(deadline, waiting).await {
        Ok(result) => result,
        Err(_) => bail!("the lock is held by another client, and --timeout has expired"),
    }
}

/// Waits for the command, and forwards SIGINT and SIGTERM to it.
async fn wait(child: &mut Child) -> anyhow::Result<ExitStatus> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        let received = tokio::select! {
            status = child.wait() => return Ok(status?),
            _ = interrupt.recv() => Signal::INT,
            _ = terminate.recv() => Signal::TERM,
        };
        send_signal(child, received);
    }
}

/// Sends SIGTERM, and SIGKILL after the grace period.
async fn terminate(child: &mut Child) {
    send_signal(child, Signal::TERM);
    if tokio::time::timeout(GRACE_PERIOD, child.wait()).await.is_err() {
        child.kill().await.ok();
    }
}

/// Sends a signal, unless the command has exited.
fn send_signal(child: &Child, signal: Signal) {
    let id = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    if let Some(id) = id {
        kill_process(id, signal).ok();
    }
}

/// The command's exit code, or 128 plus the signal as in shells.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}
