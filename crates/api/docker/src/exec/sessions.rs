//! The execs that this node knows, and their states.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_agent::ContainerKey;
use pontoon_container::{Resizer, WindowSize};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::id;
use pontoon_engine::containers::FoundContainer;
use tokio::sync::watch;

use super::request::ExecRequest;

/// The most execs that are remembered. The oldest ones that do not run are forgotten first.
const SESSIONS_MAX: usize = 1000;
/// The exit code of a program that was ended by SIGKILL.
pub(super) const KILLED: i64 = 137;

/// The state of an exec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExecState {
    Created,
    Running,
    /// With this exit code.
    Ended(i64),
}

/// A program in a container of this node.
pub(super) struct DockerExec {
    pub id: String,
    pub container: FoundContainer,
    pub key: ContainerKey,
    pub request: ExecRequest,
    state: watch::Sender<ExecState>,
    terminal: Mutex<Option<Resizer>>,
}

impl DockerExec {
    pub(super) fn new(container: FoundContainer, key: ContainerKey, request: ExecRequest) -> Self {
        let state = watch::Sender::new(ExecState::Created);
        Self { id: id::random(), container, key, request, state, terminal: Mutex::default() }
    }

    pub(super) fn state(&self) -> ExecState {
        *self.state.borrow()
    }

    /// Marks the program as started. Fails if it was started before.
    pub(super) fn begin(&self) -> DockerResult<()> {
        let is_new = self.state.send_if_modified(|state| {
            let is_new = *state == ExecState::Created;
            if is_new {
                *state = ExecState::Running;
            }
            is_new
        });
        let id = &self.id;
        match self.state() {
            _ if is_new => Ok(()),
            ExecState::Ended(_) => {
                Err(DockerError::conflict(format!("Error: Exec command {id} has already run")))
            }
            _ => Err(DockerError::conflict(format!("Error: Exec command {id} is already running"))),
        }
    }

    pub(super) fn end(&self, code: i64) {
        self.state.send_replace(ExecState::Ended(code));
        *self.terminal() = None;
    }

    /// Returns `time` after the program has ended.
    pub(super) async fn ended_for(&self, time: Duration) {
        let mut states = self.state.subscribe();
        drop(states.wait_for(|state| matches!(state, ExecState::Ended(_))).await);
        tokio::time::sleep(time).await;
    }

    pub(super) fn set_terminal(&self, terminal: Option<Resizer>) {
        *self.terminal() = terminal;
    }

    /// Resizes the terminal. Does nothing if the program was started without one, like dockerd.
    pub(super) fn resize(&self, size: WindowSize) -> DockerResult<()> {
        match &*self.terminal() {
            Some(terminal) => terminal.resize(size).map_err(DockerError::internal),
            None if !self.request.tty => Ok(()),
            None => Err(DockerError::conflict(format!("exec {} has no open terminal", self.id))),
        }
    }

    fn terminal(&self) -> MutexGuard<'_, Option<Resizer>> {
        self.terminal.lock()
    }
}

/// The node of an exec.
#[derive(Clone)]
pub(super) enum ExecLocation {
    Local(Arc<DockerExec>),
    /// On the node with this name.
    Remote(String),
}

/// The execs by id, the oldest first.
#[derive(Default)]
pub(crate) struct ExecSessions(Mutex<VecDeque<(String, ExecLocation)>>);

impl ExecSessions {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(String, ExecLocation)>> {
        self.0.lock()
    }

    /// Remembers an exec.
    ///
    /// # Errors
    /// 409 if too many run.
    pub(super) fn add(&self, id: &str, location: ExecLocation) -> DockerResult<()> {
        let mut sessions = self.lock();
        if sessions.len() >= SESSIONS_MAX {
            let is_over = |(_, location): &(String, ExecLocation)| match location {
                ExecLocation::Local(exec) => exec.state() != ExecState::Running,
                ExecLocation::Remote(_) => true,
            };
            let oldest = sessions.iter().position(is_over).ok_or_else(|| {
                DockerError::conflict(format!(
                    "{SESSIONS_MAX} commands of docker exec are already running"
                ))
            })?;
            sessions.remove(oldest);
        }
        sessions.push_back((id.to_owned(), location));
        Ok(())
    }

    pub(super) fn find(&self, id: &str) -> Option<ExecLocation> {
        let sessions = self.lock();
        sessions.iter().find(|(known, _)| known == id).map(|(_, location)| location.clone())
    }

    /// The ids of the execs in a container that have not ended.
    pub(crate) fn of_container(&self, container: &str) -> Vec<String> {
        let is_open = |location: &ExecLocation| match location {
            ExecLocation::Local(exec) => {
                exec.container.id() == container && !matches!(exec.state(), ExecState::Ended(_))
            }
            ExecLocation::Remote(_) => false,
        };
        let sessions = self.lock();
        sessions
            .iter()
            .filter(|(_, location)| is_open(location))
            .map(|(id, _)| id.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_execs_are_forgotten() {
        let sessions = ExecSessions::default();
        let location = || ExecLocation::Remote("n2".to_owned());
        for number in 0..=SESSIONS_MAX {
            sessions.add(&number.to_string(), location()).unwrap();
        }
        assert!(sessions.find("0").is_none() && sessions.find("1").is_some());
        assert_eq!(sessions.lock().len(), SESSIONS_MAX);
    }
}
