//! Stops the containers of `docker run` whose volume is being restored, and starts them again
//! afterwards. Their records say that they wait, so a restarted daemon starts them, too.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use http::StatusCode;
use tokio::task::JoinHandle;

use super::survey::SurveyedContainer;
use crate::containers::{DockerContainer, start, stop_for_volume, volumes_of};
use crate::engine::Engine;

pub(super) fn list(engine: &Engine) -> Vec<SurveyedContainer> {
    let describe = |container: Arc<DockerContainer>| {
        let (name, created) = container.read(|record| (record.name.clone(), record.created));
        SurveyedContainer { name, created, volumes: volumes_of(&container) }
    };
    let all = engine.containers.all().into_iter().map(describe);
    all.filter(|container| !container.volumes.is_empty()).collect()
}

/// Whether a container with this volume runs, or is about to.
pub(super) fn active_with(engine: &Engine, volume: &str) -> bool {
    engine.containers.all().iter().any(|container| {
        container.read(|record| record.run.is_active())
            && volumes_of(container).iter().any(|name| name == volume)
    })
}

/// The stops and starts in progress, by container. None is ever cancelled half way.
#[derive(Default)]
pub(super) struct WaitingContainers(HashMap<String, JoinHandle<()>>);

impl WaitingContainers {
    /// Stops the containers that have one of these volumes, and starts those that have waited for
    /// another. Returns whether some are being stopped or started.
    pub(super) fn follow(&mut self, engine: &Engine, blocked: &BTreeSet<String>) -> bool {
        self.0.retain(|_, task| !task.is_finished());
        for container in engine.containers.all() {
            let (is_active, waits) =
                container.read(|record| (record.run.is_active(), record.run.waits_for_volume));
            let is_blocked = !blocked.is_empty()
                && volumes_of(&container).iter().any(|name| blocked.contains(name));
            if self.0.contains_key(&container.id) {
                continue;
            }

            let id = container.id.clone();
            if is_blocked && is_active {
                self.0.insert(id, tokio::spawn(stop(engine.clone(), container)));
            } else if !is_blocked && waits {
                self.0.insert(id, tokio::spawn(resume(engine.clone(), container)));
            }
        }
        !self.0.is_empty()
    }
}

async fn stop(engine: Engine, container: Arc<DockerContainer>) {
    tracing::info!(container = container.id, "stopping a container while its volume is restored");
    if let Err(error) = stop_for_volume(&engine, &container).await {
        tracing::warn!(container = container.id, %error, "cannot stop a container");
    }
}

async fn resume(engine: Engine, container: Arc<DockerContainer>) {
    match start(&engine, &container).await {
        Ok(_) => {}
        // It needs a manager or another container, which may wait for the same volume.
        Err(error)
            if [StatusCode::SERVICE_UNAVAILABLE, StatusCode::CONFLICT].contains(&error.status) =>
        {
            return;
        }
        Err(error) => {
            tracing::warn!(container = container.id, %error, "cannot start a container again");
        }
    }
    container.change_if(|record| std::mem::take(&mut record.run.waits_for_volume));
}
