//! Finds out whether one disk failure would destroy both a manager's volumes and their backups.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_backup_types::{BackupSettings, SETTINGS_KEY};
use pontoon_model::names::{BACKUP_SETTINGS_NAME, NAMESPACE_SYSTEM};
use pontoon_restic::Target;

use super::coordinator::BackupCoordinator;

/// A directory that doesn't respond within this time is a network share.
const TIMEOUT: Duration = Duration::from_secs(5);

impl BackupCoordinator {
    /// This manager's name, if it has the target on the same disk as its volumes.
    pub(super) async fn same_disk_node(&self, target: &Target) -> Option<String> {
        let Target::Directory(directory) = target.clone() else { return None };
        let data_dir = self.data_dir.clone();
        let check = pontoon_blocking::spawn(move || is_on_data_disk(&directory, &data_dir));
        let is_same = tokio::time::timeout(TIMEOUT, check).await.ok()?.ok()?;
        is_same.then(|| self.node.clone())
    }

    /// Completes settings that no setup on these servers has written, as after a restore.
    pub async fn record_same_disk(&self) {
        let objects = &self.volumes.objects;
        let stored = objects.get_as::<ConfigMap>(Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME);
        let Ok(mut config_map) = stored.await else { return };
        let entry = config_map.data.as_mut().and_then(|data| data.get_mut(SETTINGS_KEY));
        let Some(text) = entry else { return };
        let Ok(mut settings) = serde_json::from_str::<BackupSettings>(text) else { return };
        let (Ok(target), None) = (settings.target.parse(), &settings.same_disk_node) else {
            return;
        };
        let Some(node) = self.same_disk_node(&target).await else { return };

        settings.same_disk_node = Some(node);
        *text = serde_json::to_string_pretty(&settings).expect("plain data becomes JSON");
        // This fails if a setup has changed the settings meanwhile.
        if let Err(status) = objects.update_as(&config_map).await {
            tracing::warn!(error = status.message, "cannot record the disk of the backup target");
        }
    }
}

fn is_on_data_disk(directory: &Path, data_dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    // Volumes can have a disk of their own.
    let data = device(&data_dir.join("volumes")).or_else(|| device(data_dir));
    // An empty directory is the mount point of a disk that is missing.
    let has_files = || fs::read_dir(directory).is_ok_and(|mut files| files.next().is_some());
    data.is_some() && device(directory) == data && has_files()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repository_beside_the_volumes_is_on_their_disk() {
        let data_dir = tempfile::tempdir().unwrap();
        let target = data_dir.path().join("target");
        fs::create_dir(&target).unwrap();
        assert!(!is_on_data_disk(&target, data_dir.path()));

        fs::write(target.join("config"), "").unwrap();
        assert!(is_on_data_disk(&target, data_dir.path()));

        std::os::unix::fs::symlink("/proc", data_dir.path().join("volumes")).unwrap();
        assert!(!is_on_data_disk(&target, data_dir.path()));
    }
}
