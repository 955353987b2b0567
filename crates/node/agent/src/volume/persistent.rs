//! Volumes whose data outlives the pod: those of claims, and NFS volumes.
//!
//! If the data is on the node's disk, the pod's directory has a symlink to it. With this link, a
//! restarted daemon finds the volume before a manager has sent the claim, and `directories` knows
//! which volumes are in use.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, NFSVolumeSource, PersistentVolume, Pod, Volume,
};
use pontoon_agent_state::Assignments;
use pontoon_model::volumes::{claim_name, hold, only_node, volume_name};

use super::nfs::NfsShare;
use super::{Medium, PodDirs, PreparedVolume, VolumeError, host_path};
use crate::container::PodContext;

/// Sets up the volume; `None` if it is of another kind.
pub(super) fn set_up(
    context: &PodContext<'_>,
    dirs: &PodDirs,
    volume: &Volume,
) -> Option<Result<PreparedVolume, VolumeError>> {
    let name = volume.name.as_str();
    if let Some(source) = &volume.nfs {
        return Some(nfs_volume(name, dirs, source, Vec::new()));
    }
    let claim = claim_name(context.pod.metadata.name.as_deref().unwrap_or_default(), volume)?;
    let found = bound_volume(context.pod, context.assignments, &claim);
    let claim_error = |reason| VolumeError::Claim { volume: name.to_owned(), reason };
    let result = found.map_err(claim_error).and_then(|persistent| {
        // This may be an earlier state of the volume, which names its former data.
        if hold(persistent).is_some() {
            let reason = "the data of its persistentvolume is being moved or restored";
            return Err(claim_error(reason.to_owned()));
        }
        // Its data was moved after the pod was bound to this node.
        if let Some(node) = only_node(persistent).filter(|node| *node != context.node_name) {
            return Err(claim_error(format!("its persistentvolume is on the node \"{node}\"")));
        }
        let set_up = claimed_volume(name, dirs, persistent)?;
        Ok(PreparedVolume { read_only: set_up.read_only || is_read_only(volume), ..set_up })
    });
    Some(result)
}

/// Whether the pod mounts the claim or the NFS volume read-only.
fn is_read_only(volume: &Volume) -> bool {
    let claim = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only);
    let nfs = volume.nfs.as_ref().and_then(|nfs| nfs.read_only);
    claim.or(nfs).unwrap_or(false)
}

/// The volume that a claim of the pod is bound to; otherwise the reason why it has none.
fn bound_volume<'a>(
    pod: &Pod,
    assignments: &'a Assignments,
    claim: &str,
) -> Result<&'a PersistentVolume, String> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let found = assignments.claims.get(&(namespace, claim.to_owned()));
    let Some(found) = found else {
        return Err(format!("persistentvolumeclaim \"{claim}\" not found"));
    };
    let Some(name) = volume_name(found) else {
        return Err(format!("persistentvolumeclaim \"{claim}\" is not bound"));
    };
    let Some(volume) = assignments.volumes.get(&(String::new(), name.to_owned())) else {
        return Err(format!("persistentvolume \"{name}\" not found"));
    };
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if owner.and_then(|owner| owner.uid.as_ref()) != found.metadata.uid.as_ref() {
        return Err(format!("persistentvolume \"{name}\" is not bound to the claim \"{claim}\""));
    }
    Ok(volume)
}

fn claimed_volume(
    name: &str,
    dirs: &PodDirs,
    persistent: &PersistentVolume,
) -> Result<PreparedVolume, VolumeError> {
    let spec = persistent.spec.as_ref();
    if let Some(source) = spec.and_then(|spec| spec.nfs.as_ref()) {
        let options = spec.and_then(|spec| spec.mount_options.clone()).unwrap_or_default();
        return nfs_volume(name, dirs, source, options);
    }
    let (path, medium) = if let Some(source) = spec.and_then(|spec| spec.host_path.as_ref()) {
        (host_path::ensure(name, source)?, Medium::Directory)
    } else if let Some(source) = spec.and_then(|spec| spec.local.as_ref()) {
        // It is never created here: an empty directory in the place of lost data would hide that.
        let kind = Some("Directory".to_owned());
        let source = HostPathVolumeSource { path: source.path.clone(), type_: kind };
        (host_path::ensure(name, &source)?, Medium::Claimed)
    } else {
        let reason = match spec.and_then(|spec| spec.csi.as_ref()) {
            Some(csi) => format!("it needs the CSI driver {}, and Pontoon runs none", csi.driver),
            None => "its persistentvolume has no supported source".to_owned(),
        };
        return Err(VolumeError::Claim { volume: name.to_owned(), reason });
    };
    let link = dirs.run_volume(name);
    replace_link(&path, &link).map_err(|source| VolumeError::File {
        volume: name.to_owned(),
        action: "create",
        path: link,
        source,
    })?;
    Ok(PreparedVolume { path, medium, read_only: false })
}

fn nfs_volume(
    name: &str,
    dirs: &PodDirs,
    source: &NFSVolumeSource,
    options: Vec<String>,
) -> Result<PreparedVolume, VolumeError> {
    let path = dirs.run_volume(name);
    fs::create_dir_all(&path).map_err(|source| VolumeError::File {
        volume: name.to_owned(),
        action: "create",
        path: path.clone(),
        source,
    })?;
    let (server, directory) = (source.server.clone(), source.path.clone());
    let medium = Medium::Nfs(NfsShare { server, path: directory, options });
    Ok(PreparedVolume { path, medium, read_only: source.read_only.unwrap_or(false) })
}

pub(super) fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|current| current == target) {
        return Ok(());
    }
    if let Some(parent) = link.parent() {
        fs::create_dir_all(parent)?;
    }
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => symlink(target, link),
    }
}

/// The volume as an earlier daemon has set it up; `None` if it is of another kind, or was not.
pub(super) fn existing(dirs: &PodDirs, volume: &Volume) -> Option<PreparedVolume> {
    let is_persistent = volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.nfs.is_some();
    let place = dirs.run_volume(&volume.name);
    // An NFS share is mounted there, in the sandbox.
    let path = fs::read_link(&place).unwrap_or(place);
    let is_found = is_persistent && path.exists();
    is_found.then(|| PreparedVolume {
        path,
        medium: Medium::Directory,
        read_only: is_read_only(volume),
    })
}

/// The paths of the pod's claims on the node's disk, by volume.
pub(crate) fn paths(pod: &Pod, assignments: &Assignments) -> Vec<(String, PathBuf)> {
    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let path = |volume: &Volume| {
        let claim = claim_name(pod_name, volume)?;
        let spec = bound_volume(pod, assignments, &claim).ok()?.spec.as_ref()?;
        let host_path = spec.host_path.as_ref().map(|source| &source.path);
        let path = host_path.or(spec.local.as_ref().map(|source| &source.path))?;
        Some((volume.name.clone(), PathBuf::from(path)))
    };
    volumes.filter_map(path).collect()
}

/// The uids of the pods on this node that use the directory, including those that are being
/// stopped.
pub(crate) fn users(run_dir: &Path, directory: &Path) -> io::Result<Vec<String>> {
    let is_link = |path: &PathBuf| fs::read_link(path).is_ok_and(|target| target == directory);
    let mut users = Vec::new();
    for pod in paths_in(&run_dir.join("pods"))? {
        if paths_in(&pod.join("volumes"))?.iter().any(is_link) {
            users.extend(pod.file_name().and_then(|uid| uid.to_str()).map(str::to_owned));
        }
    }
    Ok(users)
}

/// The paths in a directory; none if it does not exist.
fn paths_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(Vec::new())
        }
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The pod `p` with the claim `c`, which is bound to the volume `v` with this source.
    fn assignments(source: &Value) -> (Pod, Assignments) {
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "c"}});
        let pod = json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [], "volumes": [volume]},
        });
        let claim = json!({
            "metadata": {"name": "c", "namespace": "n", "uid": "claim"}, "spec": {"volumeName": "v"},
        });
        let mut spec = json!({"claimRef": {"uid": "claim"}});
        spec.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
        let mut assignments = Assignments::default();
        let claim = serde_json::from_value(claim).unwrap();
        assignments.claims.insert(("n".into(), "c".into()), std::sync::Arc::new(claim));
        let volume = serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec}));
        assignments
            .volumes
            .insert((String::new(), "v".into()), std::sync::Arc::new(volume.unwrap()));
        (serde_json::from_value(pod).unwrap(), assignments)
    }

    /// The pod's context on the node `n`.
    fn context<'a>(pod: &'a Pod, assignments: &'a Assignments) -> PodContext<'a> {
        PodContext {
            pod,
            pod_ip: None,
            node_name: "n",
            host_ip: "192.0.2.1",
            node_cpu_millis: 1000,
            node_memory_bytes: 1 << 30,
            assignments,
        }
    }

    #[test]
    fn a_restarted_daemon_finds_the_volume_of_a_claim() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = PodDirs::new(&dir.path().join("data"), &dir.path().join("run"), "u");
        let data = dir.path().join("disk");
        let (pod, assignments) = assignments(&json!({"local": {"path": data}}));
        let context = context(&pod, &assignments);
        let volume = &pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0];
        let missing = set_up(&context, &dirs, volume).unwrap().unwrap_err().to_string();
        assert!(missing.contains("disk"), "lost data is not replaced: {missing}");
        let users = || users(&dir.path().join("run"), &data).unwrap();
        assert_eq!(users(), [""; 0]);
        fs::create_dir(&data).unwrap();
        let found = set_up(&context, &dirs, volume).unwrap().unwrap();
        assert_eq!((&found.path, &found.medium), (&data, &Medium::Claimed));
        assert_eq!(existing(&dirs, volume).unwrap().path, data);
        assert_eq!(users(), ["u"]);
        assert_eq!(paths(&pod, &assignments), [("data".to_owned(), data)]);
    }

    #[test]
    fn a_volume_whose_users_cannot_be_read_is_not_unused() {
        let dir = tempfile::tempdir().unwrap();
        let pods = dir.path().join("pods");
        symlink(&pods, &pods).unwrap();
        assert!(users(dir.path(), dir.path()).is_err());
    }

    #[test]
    fn data_that_is_being_moved_or_was_moved_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = PodDirs::new(&dir.path().join("data"), &dir.path().join("run"), "u");
        for (node, is_held, is_here) in
            [("n", false, true), ("n", true, false), ("m", false, false)]
        {
            let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
            let (pod, mut assignments) = assignments(&json!({
                "local": {"path": dir.path()},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
            }));
            if is_held {
                let key = (String::new(), "v".to_owned());
                let mut volume = PersistentVolume::clone(&assignments.volumes[&key]);
                let hold = ("pontoon.io/volume-hold".to_owned(), "somebody".to_owned());
                volume.metadata.annotations = Some([hold].into());
                assignments.volumes.insert(key, std::sync::Arc::new(volume));
            }
            let volume = &pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0];
            let found = set_up(&context(&pod, &assignments), &dirs, volume).unwrap();
            assert_eq!(found.is_ok(), is_here, "{node}");
        }
    }

    #[test]
    fn claims_without_a_volume_say_so() {
        let (pod, mut assignments) = assignments(&json!({}));
        let error =
            |assignments: &Assignments| bound_volume(&pod, assignments, "c").map(drop).unwrap_err();
        assignments.volumes.clear();
        assert_eq!(error(&assignments), "persistentvolume \"v\" not found");
        assignments.claims.clear();
        assert_eq!(error(&assignments), "persistentvolumeclaim \"c\" not found");
    }
}
