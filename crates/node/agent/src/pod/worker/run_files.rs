//! The files that the runs of a pod's containers leave: logs and termination messages.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{containers, find_container, is_task};
use pontoon_logs::tail_for_message;
use pontoon_mounts::PodDirs;
use rustix::fs::{Mode, OFlags};
use tracing::warn;

use crate::ended_tasks::{EndedTasks, history_length};
use crate::kept::ContainerDirectory;
use crate::shared::WorkerContext;

/// The maximum size of a termination message in bytes; its end is kept.
const MAX_MESSAGE_BYTES: u64 = 4096;

pub(super) struct RunFiles {
    pub shared: Arc<WorkerContext>,
    pub dirs: PodDirs,
}

impl RunFiles {
    /// The log of a run of a container.
    pub(super) fn log_path(&self, pod: &Pod, name: &str, restarts: u32) -> PathBuf {
        kept(&self.shared, pod, name)
            .map_or_else(|| self.dirs.log(name, restarts), |kept| kept.log())
    }

    /// The termination message, by the container's `terminationMessagePolicy`.
    pub(super) fn termination_message(
        &self,
        pod: &Pod,
        name: &str,
        restarts: u32,
        failed: bool,
    ) -> Option<String> {
        let container = find_container(pod, name)?;
        let bytes = read_termination_log(&self.dirs.termination_message(name)).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let falls_back_to_log =
            container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        let text = if text.is_empty() && falls_back_to_log && failed {
            tail_for_message(&self.log_path(pod, name, restarts))
        } else {
            text.into_owned()
        };
        Some(text).filter(|text| !text.is_empty())
    }

    /// Creates the file for the termination message, and removes old logs.
    pub(super) fn prepare(&self, pod: &Pod, name: &str, restarts: u32) -> io::Result<()> {
        let message = self.dirs.termination_message(name);
        if let Some(parent) = message.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(&message, "")?;
        fs::set_permissions(&message, fs::Permissions::from_mode(0o666))?;
        let log = self.dirs.log(name, 0);
        let directory = log.parent().unwrap_or(&log);
        fs::create_dir_all(directory)?;
        // `kubectl logs --previous` reads the log of the last run.
        self.retire_logs(pod, name, restarts.saturating_sub(1))
    }

    /// Removes the logs of a container's runs before `first_kept` from the pod's directory. Those
    /// of tasks stay on the node. Their names, such as `3.log` and `3.log.1`, begin with the run.
    fn retire_logs(&self, pod: &Pod, name: &str, first_kept: u32) -> io::Result<()> {
        let log = self.dirs.log(name, 0);
        let mut runs: BTreeMap<u32, Vec<PathBuf>> = BTreeMap::new();
        for entry in fs::read_dir(log.parent().unwrap_or(&log))? {
            let entry = entry?;
            let file = entry.file_name();
            let run = file.to_str().and_then(|file| file.split('.').next()?.parse::<u32>().ok());
            if let Some(run) = run.filter(|run| *run < first_kept) {
                runs.entry(run).or_default().push(entry.path());
            }
        }

        let is_first = containers(pod).first().is_some_and(|first| first.name == name);
        for (run, files) in runs {
            self.shared.archive_run(pod, name, &files);
            if !is_first || !is_task(pod) {
                files.iter().try_for_each(fs::remove_file)?;
                continue;
            }
            let history = history_length(pod, &self.shared.assignments.borrow());
            let ended = EndedTasks::new(&self.shared.config.data_dir);
            // As on a full disk, which must not keep the next task from starting.
            if let Err(error) = ended.keep(pod, run, &files, history) {
                warn!(%error, run, "cannot keep the log of a task");
                files.iter().for_each(|file| drop(fs::remove_file(file)));
            }
        }
        Ok(())
    }

    /// Keeps the logs of a pod that is removed: in the archive, and as those of its last tasks.
    pub(super) fn keep_last_logs(&self, pod: &Pod) {
        self.shared.archive_logs(pod);
        if let Some(container) = containers(pod).first().filter(|_| is_task(pod)) {
            // A pod that never ran has no logs.
            drop(self.retire_logs(pod, &container.name, u32::MAX));
        }
    }
}

/// What a container keeps between two runs, if it is one of `docker run`. Ephemeral containers
/// in its pod keep nothing.
pub(super) fn kept(shared: &WorkerContext, pod: &Pod, name: &str) -> Option<ContainerDirectory> {
    let is_main = containers(pod).iter().any(|container| container.name == name);
    let of_pod = || ContainerDirectory::of_pod(&shared.config.data_dir, pod);
    is_main.then(of_pod).flatten()
}

/// Reads the end of a termination message. The container controls this path: no link is followed,
/// opening does not block, and the read is bounded.
fn read_termination_log(path: &Path) -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(MAX_MESSAGE_BYTES)))?;
    let mut bytes = Vec::new();
    // The file may grow meanwhile.
    file.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn termination_messages_are_bounded_and_read_from_regular_files_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("message");
        // A sparse file far larger than the memory of most machines.
        File::create(&path).unwrap().set_len(1 << 40).unwrap();
        assert_eq!(read_termination_log(&path).unwrap().len(), 4096);
        fs::write(&path, "x".repeat(5000) + "the end").unwrap();
        assert!(read_termination_log(&path).unwrap().ends_with(b"xthe end"));
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let pipe = dir.path().join("pipe");
        let fifo = rustix::fs::FileType::Fifo;
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, fifo, Mode::RWXU, 0).unwrap();
        for irregular in [link.as_path(), pipe.as_path(), dir.path()] {
            assert!(read_termination_log(irregular).is_err(), "{}", irregular.display());
        }
    }
}
