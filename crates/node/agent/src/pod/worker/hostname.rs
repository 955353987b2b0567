//! The host name of a pod's container, and the values of its placeholders.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{containers, docker_settings, uses_host_network};

use super::PodWorker;
use crate::container::docker::container_hostname;
use crate::container::{ConfigError, template};

impl PodWorker {
    /// The host name in the present run of the pod's first container.
    pub(super) fn hostname(&self) -> String {
        if uses_host_network(&self.pod) && docker_settings(&self.pod).is_none() {
            return rustix::system::uname().nodename().to_string_lossy().into_owned();
        }
        let first = containers(&self.pod).first();
        let restarts = first.map_or(0, |container| self.state.container(&container.name).restarts);
        // An invalid placeholder fails the start of the container later.
        let pod = self.filled_in(restarts).unwrap_or_else(|_| self.pod.clone());
        container_hostname(&pod, restarts)
    }

    /// Replaces the pod's placeholders for the run of its container after this number of restarts.
    pub(super) fn filled_in(&self, restarts: u32) -> Result<Arc<Pod>, ConfigError> {
        let assignments = self.shared.assignments.borrow().clone();
        let context = self.shared.context(&self.pod, self.state.ip, &assignments);
        Ok(match template::fill_in(&context, restarts)? {
            Cow::Borrowed(_) => self.pod.clone(),
            Cow::Owned(pod) => Arc::new(pod),
        })
    }

    /// Writes the files with the host name that are mounted in `/etc` of each container.
    pub(super) fn write_names(&self) -> io::Result<()> {
        write_if_changed(&self.dirs.data.join("etc/hostname"), &format!("{}\n", self.hostname()))?;
        self.write_hosts()
    }
}

/// Writes a small file, unless it has this text already. A file system such as ext4 writes one that
/// is replaced to the disk at once.
pub(super) fn write_if_changed(path: &Path, text: &str) -> io::Result<()> {
    // A container may have changed it, and made it long.
    let limit = text.len() as u64 + 1;
    let mut present = Vec::new();
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut present));
    if read.is_ok() && present == text.as_bytes() {
        return Ok(());
    }
    fs::write(path, text)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_other_texts_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hosts");
        for (present, is_written) in [("a\n", false), ("a\nb\n", true), ("", true)] {
            fs::write(&path, present).unwrap();
            let file = File::options().write(true).open(&path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            write_if_changed(&path, "a\n").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "a\n");
            let modified = file.metadata().unwrap().modified().unwrap();
            assert_eq!(modified != SystemTime::UNIX_EPOCH, is_written, "{present:?}");
        }
    }
}
