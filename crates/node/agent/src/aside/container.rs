//! A running verification container: its state, its check, and its end.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Container;
use parking_lot::Mutex;
use pontoon_container::{
    ContainerInfo, ExecSession, ExecSpec, ProgramExit, Sandbox, SandboxRuntime, SandboxSpec,
};
use pontoon_network::Netns;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use super::directory::{AsideDirectory, blocking};
use super::observe;
use super::recipe::{ADDRESS, CONTAINER, Listening, Recipe};
use crate::agent::Agent;
use crate::probe::action::{ProbeAction, ProbeAddresses, ProbeTarget};

/// The log in a verification container's directory, and how much of its end is reported.
pub(super) const LOG: &str = "log";
const LAST_LINES: usize = 6;
const LAST_BYTES: usize = 450;
/// How long one run of a check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_INTERVAL: Duration = Duration::from_millis(100);
const ADDRESSES: ProbeAddresses =
    ProbeAddresses { pod: std::net::IpAddr::V4(ADDRESS), allow_metadata: false };

/// The image layers of the node's verification containers.
#[derive(Default)]
pub(crate) struct VerificationLayers(Mutex<Vec<Weak<[PathBuf]>>>);

impl VerificationLayers {
    fn hold(&self, layers: &[PathBuf]) -> Arc<[PathBuf]> {
        let (held, mut all) = (Arc::from(layers), self.0.lock());
        all.retain(|layers| layers.strong_count() > 0);
        all.push(Arc::downgrade(&held));
        held
    }

    pub(crate) fn in_use(&self) -> Vec<PathBuf> {
        self.0.lock().iter().filter_map(Weak::upgrade).flat_map(|layers| layers.to_vec()).collect()
    }
}

/// A container that runs aside. If it is dropped, it is removed in the background.
pub struct VerificationContainer {
    pub(super) sandbox: Sandbox,
    check: Option<ProbeAction>,
    stop_signal: i32,
    has_init: bool,
    runtime: SandboxRuntime,
    /// `None` once the sandbox is removed.
    directory: Option<AsideDirectory>,
    _layers: Arc<[PathBuf]>,
}

impl VerificationContainer {
    /// Creates the sandbox in a task, so that a caller who gives up leaves none behind.
    pub(super) async fn create(
        agent: &Agent,
        spec: SandboxSpec,
        recipe: &Recipe,
        layers: &[PathBuf],
        directory: AsideDirectory,
    ) -> io::Result<Self> {
        let ports = Container { ports: Some(recipe.ports.clone()), ..Container::default() };
        let check =
            recipe.check.as_ref().map(|probe| ProbeAction::of_probe(&ports, probe, ADDRESSES));
        let (runtime, layers) = (agent.runtime().clone(), agent.verification_layers().hold(layers));
        let (stop_signal, has_init) = (recipe.program.stop_signal, recipe.program.init);

        let creating = async move {
            let sandbox = runtime.create_sandbox(spec).await.map_err(io::Error::other)?;
            Ok(Self {
                sandbox,
                check,
                stop_signal,
                has_init,
                runtime,
                directory: Some(directory),
                _layers: layers,
            })
        };
        tokio::spawn(creating.boxed()).await.map_err(io::Error::other)?
    }

    async fn info(&self) -> io::Result<ContainerInfo> {
        let mut all = self.sandbox.list().await.map_err(io::Error::other)?;
        all.pop().ok_or_else(|| io::Error::other("the container is gone"))
    }

    /// `None` while the program runs.
    ///
    /// # Errors
    /// When the sandbox has died.
    pub async fn exit(&self) -> io::Result<Option<ProgramExit>> {
        Ok(self.info().await?.exit)
    }

    /// Whether the kernel has killed one of its processes for lack of memory.
    pub async fn has_lacked_memory(&self) -> bool {
        self.exit().await.is_ok_and(|exit| exit.is_some_and(|exit| exit.oom_killed))
            || self.sandbox.stats(CONTAINER).await.is_ok_and(|stats| stats.oom_kills > 0)
    }

    /// Whether it has tried to reach another computer, or to look up a name.
    #[must_use]
    pub fn has_lacked_network(&self) -> bool {
        observe::has_lacked_route(self.sandbox.pid())
    }

    pub async fn first_process(&self) -> Option<String> {
        self.info().await.ok()?.pid.map(observe::process_name)
    }

    pub async fn listeners(&self) -> BTreeSet<Listening> {
        let netns = self.sandbox.netns_path();
        blocking(move || Ok(observe::listeners(&netns, None))).await.unwrap_or_default()
    }

    /// # Errors
    /// When the container does not run, or lacks the program.
    pub async fn exec(&self, argv: Vec<String>, stdin: bool) -> io::Result<ExecSession> {
        self.exec_with(ExecSpec { argv, stdin, ..ExecSpec::default() }).await
    }

    /// # Errors
    /// When the container does not run, or lacks the program.
    pub async fn exec_with(&self, spec: ExecSpec) -> io::Result<ExecSession> {
        self.sandbox.exec(CONTAINER, spec).await.map_err(io::Error::other)
    }

    /// Runs the original's health check or probe once.
    ///
    /// # Errors
    /// Why it has not passed.
    pub async fn check(&self) -> Result<(), String> {
        let action = self.check.clone().ok_or("there is none")?;
        let target = ProbeTarget {
            sandbox: Arc::new(self.sandbox.clone()),
            container_id: CONTAINER.to_owned(),
            addresses: ADDRESSES,
            gate: None,
        };
        let is_command = matches!(action, ProbeAction::Exec(_));
        let checking = async move { action.run(&target, CHECK_TIMEOUT).await }.boxed();
        if is_command {
            return checking.await.map_err(|error| error.to_string());
        }

        // All of its connections must be made by a thread in the container's namespace.
        let netns = Netns::open(&self.sandbox.netns_path()).map_err(|error| error.to_string())?;
        let inside = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(checking).map_err(io::Error::other)
        };
        let checked = blocking(move || netns.run(inside).map_err(io::Error::other)?).await;
        checked.map_err(|error| error.to_string())
    }

    /// Sends its servers the stop signal, and waits for their end. A program that does not handle
    /// the signal has nothing to finish, and goes on running.
    ///
    /// # Errors
    /// When the container exits with an error.
    pub async fn stop(&self) -> io::Result<()> {
        let (first, signal) = (self.info().await?.pid, self.stop_signal);
        let processes =
            || self.runtime.processes(self.sandbox.id(), CONTAINER).map_err(io::Error::other);
        let mut own = processes()?;
        own.retain(|pid| !self.has_init || Some(*pid) != first);
        let mut servers = observe::servers(&own, signal);
        if servers.is_empty() {
            servers.extend(first.filter(|pid| self.has_init || observe::catches(*pid, signal)));
        }

        let named = Signal::from_named_raw(signal).unwrap_or(Signal::TERM);
        for pid in &servers {
            if Some(*pid) == first {
                self.sandbox.kill(CONTAINER, signal).await.map_err(io::Error::other)?;
            } else if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
                match kill_process(pid, named) {
                    // The process has exited since it was listed.
                    Err(Errno::SRCH) => {}
                    result => result?,
                }
            }
        }

        loop {
            // If no process is left, the exit code is yet to come.
            let is_over = processes().is_ok_and(|left| {
                !left.is_empty() && !servers.iter().any(|pid| left.contains(pid))
            });
            tokio::time::sleep(STOP_INTERVAL).await;
            match self.exit().await?.map(|exit| exit.code) {
                None if !is_over => {}
                Some(code) if code != 0 && code != 128 + signal => {
                    let words = self.last_words().await;
                    return Err(io::Error::other(format!("it exited with code {code}: {words}")));
                }
                _ => return Ok(()),
            }
        }
    }

    /// The end of its output, in one line.
    pub async fn last_words(&self) -> String {
        let Some(directory) = &self.directory else { return String::new() };
        let log = tokio::fs::read(directory.path().join(LOG)).await.unwrap_or_default();
        let log = String::from_utf8_lossy(&log);

        // Each line begins with a time, a stream and a flag.
        let lines = log.lines().skip(log.lines().count().saturating_sub(LAST_LINES));
        let text = Vec::from_iter(lines.flat_map(|line| line.split_whitespace().skip(3))).join(" ");
        text[text.floor_char_boundary(text.len().saturating_sub(LAST_BYTES))..].to_owned()
    }

    /// Kills all of its processes, and removes its own files.
    ///
    /// # Errors
    /// When a process may still run. The agent goes on trying then.
    pub async fn remove(mut self) -> io::Result<()> {
        self.sandbox.clone().remove().await.map_err(io::Error::other)?;
        if let Some(directory) = self.directory.take() {
            directory.remove().await;
        }
        Ok(())
    }
}

impl Drop for VerificationContainer {
    fn drop(&mut self) {
        if self.directory.is_some() {
            // After a failure, the sandbox is one of the runtime's leftovers.
            tokio::spawn(self.sandbox.clone().remove().boxed());
        }
    }
}
