//! The pod record on disk: a pod and its state, with which a restarted daemon recovers the pod.

use std::collections::HashSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pontoon_agent_state::pod_spec::PodId;
use pontoon_files::is_safe_file_name;
use serde::{Deserialize, Serialize};

use super::state::PodState;

/// The name of the file in a pod's data directory.
const FILE: &str = "record.json";
/// The maximum size of a record. The API server limits pods to less than half of it.
const MAX_BYTES: u64 = 8 * 1024 * 1024;

/// A pod and its state under the last daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PodRecord {
    #[serde(with = "pontoon_codec::pointer")]
    pub pod: Arc<Pod>,
    pub state: PodState,
}

impl PodRecord {
    /// Reads the record in a pod's data directory; `None` if it is missing or invalid.
    pub(crate) fn read(directory: &Path) -> Option<Self> {
        let path = directory.join(FILE);
        if std::fs::metadata(&path).ok()?.len() > MAX_BYTES {
            return None;
        }
        let read = std::fs::read(&path).map(|bytes| serde_json::from_slice(&bytes));
        match read {
            Ok(Ok(record)) => Some(record),
            Ok(Err(error)) => {
                tracing::warn!(path = %path.display(), %error, "cannot read a pod record");
                None
            }
            Err(_) => None,
        }
    }

    /// Reads all records below the data directory, with the pods' ids. Directories without one are
    /// skipped.
    pub(crate) fn read_all(data_dir: &Path) -> Vec<(PodId, Self)> {
        let entries = std::fs::read_dir(data_dir.join("pods"));
        let entries = entries.into_iter().flatten().flatten();
        let record = |entry: std::fs::DirEntry| {
            let record = Self::read(&entry.path())?;
            let id = PodId::of(&record.pod)?;
            (entry.file_name().to_str() == Some(&id.uid)).then_some((id, record))
        };
        entries.filter_map(record).collect()
    }

    /// The image layers in all records, which garbage collection must keep. So a record that cannot
    /// be read is an error, while [`Self::read_all`] skips it.
    pub(crate) fn layers(data_dir: &Path) -> io::Result<HashSet<PathBuf>> {
        let entries = match std::fs::read_dir(data_dir.join("pods")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(HashSet::new()),
            entries => entries?,
        };
        let mut layers = HashSet::new();
        for entry in entries {
            let path = entry?.path().join(FILE);
            let with_path = |error: &dyn std::fmt::Display| {
                io::Error::other(format!("{}: {error}", path.display()))
            };
            let file = match std::fs::File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file.map_err(|error| with_path(&error))?,
            };
            let mut bytes = Vec::new();
            file.take(MAX_BYTES).read_to_end(&mut bytes).map_err(|error| with_path(&error))?;
            // A power failure has left it, see `write`. The pod's containers are gone.
            if bytes.is_empty() {
                continue;
            }
            let record: Self = serde_json::from_slice(&bytes).map_err(|error| with_path(&error))?;
            layers.extend(record.state.images.into_values().flat_map(|image| image.layers));
        }
        Ok(layers)
    }

    /// Whether there is a difference other than the pod's status, which only repeats what this node
    /// has reported.
    pub(crate) fn differs_from(&self, before: &Self) -> bool {
        let (new, old) = (&self.pod.metadata, &before.pod.metadata);
        self.state != before.state
            || self.pod.spec != before.pod.spec
            || new.deletion_timestamp != old.deletion_timestamp
            || new.labels != old.labels
            || new.annotations != old.annotations
    }

    /// Replaces the record in the pod's data directory; `status` is the last one reported. The file
    /// is not synced to disk. After a power failure it may be older or empty, which is sufficient:
    /// no container is running then.
    pub(crate) fn write(&self, directory: &Path, status: Option<PodStatus>) -> io::Result<()> {
        let pod = Arc::new(Pod { status, ..(*self.pod).clone() });
        let bytes = serde_json::to_vec(&Self { pod, state: self.state.clone() })?;
        std::fs::create_dir_all(directory)?;
        let new = directory.join("record.json.new");
        std::fs::write(&new, bytes)?;
        std::fs::rename(new, directory.join(FILE))
    }
}

/// Splits the id of a container's run, such as `web.3`, into the name and the number of restarts.
pub(crate) fn parse_container_id(id: &str) -> Option<(&str, u32)> {
    let (name, restarts) = id.rsplit_once('.')?;
    is_safe_file_name(name).then_some(())?;
    Some((name, restarts.parse().ok()?))
}

/// The id of a container's run, unique in its sandbox: `web.3` is the run of `web` after three
/// restarts.
pub(crate) fn container_id(name: &str, restarts: u32) -> String {
    format!("{name}.{restarts}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_as_written() {
        let dir = tempfile::tempdir().unwrap();
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "u-1"}, "spec": {"containers": []}}))
        .unwrap();
        let mut state = PodState::default();
        state.container_mut("a").restarts = 3;
        let pods = dir.path().join("pods");
        let record = PodRecord { pod: Arc::new(pod), state: state.clone() };
        let no_status = None;
        record.write(&pods.join("u-1"), no_status).unwrap();
        // A damaged record is skipped, but garbage collection must not ignore it.
        std::fs::create_dir_all(pods.join("u-2")).unwrap();
        std::fs::write(pods.join("u-2").join(FILE), "{").unwrap();
        let error = PodRecord::layers(dir.path()).unwrap_err();
        assert!(error.to_string().contains("u-2/record.json"), "{error}");
        let found = PodRecord::read_all(dir.path());
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].0.uid.as_str(), &found[0].1.state), ("u-1", &state));
    }

    #[test]
    fn a_status_sent_back_by_the_managers_is_no_difference() {
        let record = |pod: serde_json::Value| PodRecord {
            pod: Arc::new(serde_json::from_value(pod).unwrap()),
            state: PodState::default(),
        };
        let before = record(serde_json::json!({"metadata": {"name": "p"}}));
        let same_pod = serde_json::json!({"metadata": {"name": "p", "resourceVersion": "7"},
            "status": {"phase": "Running"}});
        assert!(!record(same_pod).differs_from(&before));
        let labelled = serde_json::json!({"metadata": {"name": "p", "labels": {"a": "b"}}});
        assert!(record(labelled).differs_from(&before));
        let mut later = before.clone();
        later.state.container_mut("a").restarts = 1;
        assert!(later.differs_from(&before));
    }

    #[test]
    fn layers_are_collected_from_all_records() {
        let dir = tempfile::tempdir().unwrap();
        assert!(PodRecord::layers(dir.path()).unwrap().is_empty());
        for (uid, layer) in [("u-1", "/l/1"), ("u-2", "/l/2")] {
            let mut state = PodState::default();
            let image =
                crate::images::LocalImage { layers: vec![layer.into()], ..Default::default() };
            state.images.insert("a".to_owned(), image);
            let record = PodRecord { pod: Arc::default(), state };
            let no_status = None;
            record.write(&dir.path().join("pods").join(uid), no_status).unwrap();
        }
        // A pod without a record, and one whose record was lost in a power failure.
        std::fs::create_dir_all(dir.path().join("pods/u-3")).unwrap();
        std::fs::create_dir_all(dir.path().join("pods/u-4")).unwrap();
        std::fs::write(dir.path().join("pods/u-4").join(FILE), "").unwrap();
        let layers = PodRecord::layers(dir.path()).unwrap();
        assert_eq!(layers, HashSet::from(["/l/1".into(), "/l/2".into()]));
    }

    #[test]
    fn container_ids_are_parsed() {
        assert_eq!(parse_container_id(&container_id("web", 12)), Some(("web", 12)));
        for wrong in ["web", "web.x", ".1", "a/b.1", ""] {
            assert_eq!(parse_container_id(wrong), None, "{wrong}");
        }
    }
}
