//! The host name of a pod's container, the values of its placeholders, and its files in `/etc`.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{containers, docker_settings, uses_host_network};
use pontoon_mounts::PodDirs;

use super::networks::shared_pod;
use crate::container::docker::container_hostname;
use crate::container::etc_files::{hosts, resolv_conf};
use crate::container::{ConfigError, docker_hosts, template};
use crate::pod::state::PodState;
use crate::shared::WorkerContext;

/// The host name in the present run of the pod's first container.
pub(super) fn hostname(shared: &WorkerContext, pod: &Arc<Pod>, state: &PodState) -> String {
    if uses_host_network(pod) && docker_settings(pod).is_none() {
        return rustix::system::uname().nodename().to_string_lossy().into_owned();
    }
    let first = containers(pod).first();
    let restarts = first.map_or(0, |container| state.container(&container.name).restarts);
    // An invalid placeholder fails the start of the container later.
    let pod = filled_in(shared, pod, state, restarts).unwrap_or_else(|_| pod.clone());
    container_hostname(&pod, restarts)
}

/// Replaces the pod's placeholders for the run of its container after this number of restarts.
pub(super) fn filled_in(
    shared: &WorkerContext,
    pod: &Arc<Pod>,
    state: &PodState,
    restarts: u32,
) -> Result<Arc<Pod>, ConfigError> {
    let assignments = shared.assignments.borrow().clone();
    let context = shared.context(pod, state, &assignments);
    Ok(match template::fill_in(&context, restarts)? {
        Cow::Borrowed(_) => pod.clone(),
        Cow::Owned(pod) => Arc::new(pod),
    })
}

/// Writes the pod's `hostname`, `hosts` and `resolv.conf`.
pub(super) struct EtcFiles<'a> {
    pub shared: &'a WorkerContext,
    pub pod: &'a Arc<Pod>,
    pub state: &'a PodState,
    pub dirs: &'a PodDirs,
    /// The addresses of the pod's own name.
    pub addresses: Vec<Ipv4Addr>,
}

impl EtcFiles<'_> {
    /// Writes the files that are mounted in `/etc` of each container.
    pub(super) fn write_all(&self) -> io::Result<()> {
        let config = &self.shared.config;
        let node_resolv_conf = self.shared.resolv_conf();
        let dns_server = self.shared.pod_network.gateway().unwrap_or(config.node_address);
        let domain = &config.network.cluster_domain;
        let etc = self.dirs.data.join("etc");
        fs::create_dir_all(&etc)?;
        if !self.share_etc_files()? {
            let text = resolv_conf(self.pod, dns_server, domain, &node_resolv_conf);
            fs::write(etc.join("resolv.conf"), text)?;
        }
        self.write_names()
    }

    /// Writes the file that is mounted at `/etc/hosts` of each container.
    pub(super) fn write_hosts(&self) -> io::Result<()> {
        if self.share_etc_files()? {
            return Ok(());
        }
        let node_hosts = if uses_host_network(self.pod) {
            pontoon_agent_network::resolv_conf::content(Path::new("/etc/hosts"))
        } else {
            String::new()
        };
        let domain = &self.shared.config.network.cluster_domain;
        let (addresses, hostname) = (&self.addresses, hostname(self.shared, self.pod, self.state));
        let text = if docker_settings(self.pod).is_some() {
            let node = self.shared.config.node_address;
            docker_hosts::hosts(self.pod, addresses, &hostname, node, &node_hosts)
        } else {
            let ipv4 = addresses.first().copied().map(IpAddr::V4);
            let own = Vec::from_iter(ipv4.into_iter().chain(self.state.ipv6.pod.map(IpAddr::V6)));
            hosts(self.pod, &own, &hostname, domain, &node_hosts)
        };
        write_if_changed(&self.dirs.data.join("etc/hosts"), &text)
    }

    /// Makes `hosts` and `resolv.conf` those of the pod whose network namespace this one shares: a
    /// VPN client changes them while it runs. Returns false if there is no such pod.
    fn share_etc_files(&self) -> io::Result<bool> {
        let uid = match shared_pod(self.shared, self.pod) {
            Ok(Some(uid)) => uid,
            Ok(None) => return Ok(false),
            // The pod can't start without that pod, and must not write its own files meanwhile.
            Err(_) => return Ok(true),
        };
        let config = &self.shared.config;
        let owner = PodDirs::new(&config.data_dir, &config.run_dir, &uid);
        for name in ["etc/hosts", "etc/resolv.conf"] {
            let own = self.dirs.data.join(name);
            if !own.exists() {
                fs::hard_link(owner.data.join(name), own)?;
            }
        }
        Ok(true)
    }

    /// Writes the files with the host name that are mounted in `/etc` of each container.
    pub(super) fn write_names(&self) -> io::Result<()> {
        let text = format!("{}\n", hostname(self.shared, self.pod, self.state));
        write_if_changed(&self.dirs.data.join("etc/hostname"), &text)?;
        self.write_hosts()
    }
}

/// Writes a small file, unless it has this text already. A file system such as ext4 writes one that
/// is replaced to the disk at once.
fn write_if_changed(path: &Path, text: &str) -> io::Result<()> {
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
