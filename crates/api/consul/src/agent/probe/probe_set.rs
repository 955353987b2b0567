//! The set of checks that a node runs. Managers derive it from the catalog, and store the results
//! there. For workers, they send the changes of the set.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_store::{Read, WatchRequest};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{CheckReporter, CheckResult};
use crate::agent::status::StatusUpdate;
use crate::catalog::record::{CheckStatus, StatusSource};
use crate::error::ApiError;
use crate::keyspace;
use crate::server::ConsulServer;

/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The probes that a node has to run, by check id. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeSet(Arc<BTreeMap<String, Arc<AssignedProbe>>>);

/// A probe with the status of its check in the catalog.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AssignedProbe {
    /// Always [`StatusSource::Probe`].
    source: StatusSource,
    status: CheckStatus,
}

/// The id of a check with its new or changed probe; `None` if it was removed.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProbeChange(String, Option<Arc<AssignedProbe>>);

impl ProbeSet {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &StatusSource)> {
        self.0.iter().map(|(id, probe)| (id, &probe.source))
    }

    pub(super) fn source(&self, id: &str) -> Option<&StatusSource> {
        self.0.get(id).map(|probe| &probe.source)
    }

    /// The status of a check.
    pub(crate) fn status(&self, id: &str) -> Option<CheckStatus> {
        self.0.get(id).map(|probe| probe.status)
    }

    /// The changes since `before`.
    #[must_use]
    pub fn since(&self, before: &ProbeSet) -> Vec<ProbeChange> {
        let removed = before.0.keys().filter(|id| !self.0.contains_key(*id));
        let removed = removed.map(|id| ProbeChange(id.clone(), None));
        let new = self.0.iter().filter(|(id, probe)| before.0.get(*id) != Some(probe));
        removed
            .chain(new.map(|(id, probe)| ProbeChange(id.clone(), Some(Arc::clone(probe)))))
            .collect()
    }

    /// Applies a change.
    pub fn apply(&mut self, ProbeChange(id, probe): ProbeChange) {
        let all = Arc::make_mut(&mut self.0);
        match probe {
            Some(probe) => drop(all.insert(id, probe)),
            None => drop(all.remove(&id)),
        }
    }
}

impl<I: AsRef<str>> FromIterator<(I, StatusSource, CheckStatus)> for ProbeSet {
    fn from_iter<T: IntoIterator<Item = (I, StatusSource, CheckStatus)>>(all: T) -> ProbeSet {
        let probe = |(id, source, status): (I, _, _)| {
            (id.as_ref().to_owned(), Arc::new(AssignedProbe { source, status }))
        };
        ProbeSet(Arc::new(all.into_iter().map(probe).collect()))
    }
}

/// Stores the results of the checks of the server's own node.
struct LocalReporter(ConsulServer);

impl CheckReporter for LocalReporter {
    fn report(&self, result: CheckResult) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(
            async move { self.0.store_check_result(&self.0.inner.settings.node, result).await },
        )
    }
}

impl ConsulServer {
    /// Runs the checks of the server's node until the store stops.
    pub(crate) fn run_checks(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (sender, receiver) = watch::channel(ProbeSet::default());
            let node = self.inner.settings.node.clone();
            tokio::select! {
                () = self.publish_probes(&node, &sender) => {}
                () = super::run(receiver, Arc::new(LocalReporter(self.clone()))) => {}
            }
        })
    }

    /// Publishes the probes of a node whenever they change, until the store stops.
    pub async fn publish_probes(&self, node: &str, probes: &watch::Sender<ProbeSet>) {
        while let Err(error) = self.follow_probes(node, probes).await {
            tracing::warn!(%error, node, "cannot follow a node's checks; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Publishes the probes of a node whenever they change. Returns `Ok` when the store stops.
    async fn follow_probes(
        &self,
        node: &str,
        probes: &watch::Sender<ProbeSet>,
    ) -> Result<(), ApiError> {
        let [_services, checks] = keyspace::node_prefixes(node);
        let (_, revision) = self.catalog(Read::Local).await?;
        let watch = self.inner.store.watch(WatchRequest::prefix(checks).from(revision + 1));
        let mut check_changes = watch.map_err(|error| ApiError::Failed(error.to_string()))?;
        // Changes of the cluster's own nodes may hide or show checks as well.
        let mut cluster_changes = self.inner.cluster.catalog_changes();
        loop {
            cluster_changes.mark_unchanged();
            let (catalog, _) = self.catalog(Read::Local).await?;
            let all = catalog.node(node).into_iter().flat_map(|entry| entry.checks.values());
            let probed = all.filter(|check| matches!(check.source, StatusSource::Probe { .. }));
            let latest: ProbeSet =
                probed.map(|check| (&check.id, check.source.clone(), check.status)).collect();
            // Every node has this stream, and most have no registrations. Any endpoint would wake all.
            let depends_on_cluster = catalog.has_registrations(node);
            drop(catalog);
            probes.send_if_modified(|published| {
                let has_changed = *published != latest;
                *published = latest;
                has_changed
            });
            tokio::select! {
                batch = check_changes.next() => match batch {
                    Some(batch) => drop(batch.map_err(|error| ApiError::Failed(error.to_string()))?),
                    None => return Ok(()),
                },
                Ok(()) = cluster_changes.changed(), if depends_on_cluster => {}
            }
        }
    }

    /// Stores the result of a check that a node has run, if the check is still a probe.
    ///
    /// # Errors
    /// When it cannot be written.
    pub async fn store_check_result(&self, node: &str, result: CheckResult) -> Result<(), String> {
        let CheckResult { check: id, status, output } = result;
        let message = |error: ApiError| error.to_string();
        let (catalog, _) = self.catalog(Read::Local).await.map_err(message)?;
        let check = catalog.node(node).and_then(|entry| entry.check(&id));
        let is_probed =
            check.is_some_and(|check| matches!(check.source, StatusSource::Probe { .. }));
        drop(catalog);
        if !is_probed {
            return Ok(());
        }
        self.set_status(node, &id, status, output, StatusUpdate::Reported).await.map_err(message)
    }
}
