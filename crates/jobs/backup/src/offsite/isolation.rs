//! Keeps nodes from each other's backups: which repository a job gets, and what nodes have seen.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_backup_types::{BackupSettings, FailureKind, Isolation};
use pontoon_data_wire::backup::requests::{JobError, Need, NodeRequest, Outcome, client};
use pontoon_data_wire::backup_layout::{BackupTags, SavedVolume};
use pontoon_restic::{Nested, Purpose, Repository, Target};
use pontoon_volumes::temporary_access::TemporaryAccess;
use pontoon_volumes::{AccessIssuer, ReportStep};

use super::coordinator::BackupCoordinator;

/// The repository that a probe looks for. It never exists.
const PROBED_NAME: &str = "probe";
/// A job that never ends would hold up all prunes and checks. The next attempt reuses its uploads.
const ACCESS_TIME_MAX: Duration = Duration::from_hours(48);

impl BackupCoordinator {
    /// Lets a node run a job with no more access than that needs, and waits for its end. Dropping
    /// the future ends the job.
    pub(super) async fn run_on(
        &self,
        node: &str,
        request: &NodeRequest,
        report: &ReportStep,
    ) -> Result<Outcome, JobError> {
        self.check_node(node)?;
        let mut request = request.clone();
        let Some((repository, need)) = request.access() else {
            return self.follow_job(node, &request, report).await;
        };
        let access = Box::pin(self.lend(node, repository, need)).await?;
        let target = std::mem::replace(repository, access.repository.clone());

        let limit = if access.lender.is_some() { ACCESS_TIME_MAX } else { Duration::MAX };
        let late = |_| JobError::new(FailureKind::Node, format!("node {node} needs over 48 hours"));
        let job = tokio::time::timeout(limit, self.follow_job(node, &request, report));
        let mut outcome = job.await.map_err(late)??;

        let is_saved = matches!(request, NodeRequest::Volumes { .. } | NodeRequest::Engine { .. })
            || (matches!(request, NodeRequest::Dump { .. }) && outcome.snapshot.is_some());
        if let Some(lender) = access.lender.as_ref().filter(|_| is_saved) {
            let message =
                format!("node {node} reported a successful backup, but no new snapshot was saved");
            let published = lender.published();
            outcome.snapshot = Some(published.ok_or(JobError::new(FailureKind::Node, message))?);
        }
        if let Some(snapshot) = outcome.snapshot.as_deref().filter(|_| is_saved) {
            let nested = access.repository.nested.as_ref().map(|nested| nested.name.as_str());
            self.record_snapshot(&target, snapshot, nested).await;
        }
        Ok(outcome)
    }

    async fn lend(
        &self,
        node: &str,
        target: &Repository,
        need: Need<'_>,
    ) -> Result<TemporaryAccess, JobError> {
        let access = match need {
            _ if !target.is_root => Ok(TemporaryAccess::unsigned(target.clone())),
            // The node only looks for the probe's marker.
            Need::Probe if is_directory(target) => {
                Ok(TemporaryAccess::unsigned(target.for_borrower(None)))
            }
            Need::Probe => {
                let nested = target.below(Nested { name: PROBED_NAME.to_owned(), key: "".into() });
                AccessIssuer::new(&self.volumes).lend(node, &nested, Purpose::Restore).await
            }
            Need::Read { snapshot } => {
                AccessIssuer::new(&self.volumes).lend_snapshot(node, target, snapshot).await
            }
            Need::Save { tags, is_awaited } => {
                let (name, silent) = (self.repository_for(tags), Arc::new(drop::<String>) as _);
                let nested = client(target, is_awaited, &silent).create_nested(&name).await?;
                let purpose =
                    Purpose::Backup { host: self.cluster.clone(), tags: tags.to_strings() };
                AccessIssuer::new(&self.volumes).lend(node, &nested, purpose).await
            }
        };
        access.map_err(|error| JobError {
            is_interrupted: error.status >= 500,
            ..JobError::new(FailureKind::Node, error.message)
        })
    }

    /// A set has the repository of its oldest volume, so that a further volume uploads only itself.
    fn repository_for(&self, tags: &BackupTags) -> String {
        let cache = self.volumes.view.read();
        let created = |volume: &&SavedVolume| {
            let claim = cache
                .get::<PersistentVolumeClaim>(Some(&volume.claim.namespace), &volume.claim.name);
            Some(claim?.metadata.creation_timestamp.as_ref()?.0)
        };
        match tags.volumes.iter().min_by_key(created) {
            Some(SavedVolume { claim, uid, .. }) => {
                format!("volume.{}.{:.128}.{uid:.13}", claim.namespace, claim.name)
            }
            None => format!("node.{}.{:.8}", tags.node, self.cluster),
        }
    }
}

pub(super) fn is_directory(repository: &Repository) -> bool {
    matches!(repository.target, Target::Directory(_))
}

/// What nodes know of a target that follows the `former` one.
pub(super) fn isolation_of(
    target: &Repository,
    former: Option<(&Repository, &BackupSettings)>,
) -> Option<Isolation> {
    let key_of = |repository: &Repository| Some(repository.credentials.clone()?.access_key_id);
    let carried_over = former.map(|(former, settings)| {
        let everything = Isolation {
            is_password_exposed: true,
            is_master_key_exposed: false,
            exposed_key: key_of(former),
        };
        let known = settings.isolation.clone().unwrap_or(everything);
        let is_password_exposed = known.is_password_exposed && former.password == target.password;
        // Nodes that had to mount the former directory may well see the new one.
        let had_access =
            known.exposed_key.is_some() || (is_directory(former) && is_directory(target));
        Isolation {
            is_password_exposed,
            is_master_key_exposed: (known.is_master_key_exposed && former.id == target.id)
                || (is_password_exposed && had_access),
            exposed_key: known.exposed_key.filter(|key| Some(key) == key_of(target).as_ref()),
        }
    });
    target.is_root.then(|| carried_over.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn target(is_root: bool, password: &str, key: &str) -> Repository {
        let keys = json!({"access_key_id": key, "secret_access_key": "secret"});
        let plain = Repository::new("s3:s3.example/b".parse().unwrap(), password);
        Repository { is_root, credentials: serde_json::from_value(keys).unwrap(), ..plain }
    }

    #[test]
    fn what_nodes_have_seen_is_named_until_it_is_replaced() {
        let time = "2026-01-01T00:00:00Z";
        let stored =
            json!({"target": "s3:b", "everySeconds": 60, "start": time, "since": time, "keep": {}});
        let mut settings: BackupSettings = serde_json::from_value(stored).unwrap();
        let mut former = target(false, "old", "OLD");
        assert_eq!(isolation_of(&target(true, "old", "OLD"), None), Some(Isolation::default()));

        for (next, expected) in [
            (target(false, "old", "OLD"), &["read and delete all"][..]),
            (target(true, "old", "OLD"), &["key OLD", "empty prefix"]),
            (target(true, "new", "NEW"), &["empty prefix"]),
            (Repository { id: Some("other".to_owned()), ..target(true, "new", "NEW") }, &[]),
        ] {
            settings.isolation = isolation_of(&next, Some((&former, &settings)));
            let exposure = settings.exposure();
            assert_eq!(exposure.len(), expected.len(), "{exposure:?}");
            assert!(exposure.iter().zip(expected).all(|(sentence, part)| sentence.contains(part)));
            former = next;
        }
    }

    #[test]
    fn a_new_directory_with_a_new_password_ends_the_exposure() {
        let directory = |is_root, password: &str| Repository {
            is_root,
            id: Some(is_root.to_string()),
            ..Repository::new("/mnt/backups".parse().unwrap(), password)
        };
        let time = "2026-01-01T00:00:00Z";
        let stored =
            json!({"target": "/mnt", "everySeconds": 60, "start": time, "since": time, "keep": {}});
        let single: BackupSettings = serde_json::from_value(stored).unwrap();
        let exposure = |password| {
            let former = directory(false, "old");
            let isolation = isolation_of(&directory(true, password), Some((&former, &single)));
            BackupSettings { isolation, ..single.clone() }.exposure().concat()
        };

        assert!(single.exposure()[0].contains("an empty directory and a new password"));
        assert!(exposure("old").contains("may have opened it"));
        assert_eq!(exposure("new"), "");
    }
}
