//! Finds the storage of volumes whose data outlives the pod: those of claims, and NFS volumes.
//! Pure.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{NFSVolumeSource, PersistentVolume, Pod, Volume};
use pontoon_agent_state::Assignments;
use pontoon_model::volumes::{claim_name, hold, only_node, volume_name};
use pontoon_mounts::{LocalVolume, NfsShare, Storage, VolumeSource};

use super::csi;
use crate::container::PodContext;

/// The source of a claim or an NFS volume; `None` for other kinds.
pub(super) fn source(context: &PodContext<'_>, volume: &Volume) -> Option<VolumeSource> {
    if let Some(nfs) = &volume.nfs {
        let (storage, read_only) = (Ok(nfs_share(nfs, Vec::new())), nfs.read_only == Some(true));
        return Some(VolumeSource::Persistent { storage, read_only });
    }

    let claim = claim_name(context.pod.metadata.name.as_deref().unwrap_or_default(), volume)?;
    let bound = bound_volume(context.pod, context.assignments, &claim);
    let share = bound.as_ref().ok().and_then(|bound| bound.spec.as_ref()?.nfs.as_ref());
    let of_driver = bound.as_ref().ok().and_then(|bound| bound.spec.as_ref()?.csi.as_ref());
    let read_only = share.is_some_and(|share| share.read_only == Some(true))
        || of_driver.is_some_and(|source| source.read_only == Some(true))
        || volume.persistent_volume_claim.as_ref().is_some_and(|it| it.read_only == Some(true));

    let storage = bound.and_then(|bound| {
        // This may be an earlier state of the volume, which names its former data.
        if hold(bound).is_some() {
            return Err("the data of its persistentvolume is being moved or restored".to_owned());
        }
        // Its data was moved after the pod was bound to this node.
        if let Some(node) = only_node(bound).filter(|node| *node != context.node_name) {
            return Err(format!("its persistentvolume is on the node \"{node}\""));
        }
        csi::check_mode(context.pod, &volume.name, bound)?;
        match of_driver {
            Some(source) => {
                Ok(Storage::Csi(Box::new(csi::claimed(context.pod, volume, bound, source))))
            }
            None => storage(bound),
        }
    });
    Some(VolumeSource::Persistent { storage, read_only })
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

/// The storage of a PersistentVolume without a CSI driver.
fn storage(volume: &PersistentVolume) -> Result<Storage, String> {
    let unsupported = || "its persistentvolume has no supported source".to_owned();
    let spec = volume.spec.as_ref().ok_or_else(unsupported)?;
    if csi::is_block(volume) {
        Err("only CSI drivers provide volumes with the volumeMode Block".to_owned())
    } else if let Some(nfs) = &spec.nfs {
        Ok(nfs_share(nfs, spec.mount_options.clone().unwrap_or_default()))
    } else if let Some(host_path) = &spec.host_path {
        Ok(Storage::Local(LocalVolume::ClaimedHostPath(host_path.clone())))
    } else if let Some(local) = &spec.local {
        Ok(Storage::Local(LocalVolume::Claimed(local.path.clone())))
    } else {
        Err(unsupported())
    }
}

fn nfs_share(source: &NFSVolumeSource, options: Vec<String>) -> Storage {
    Storage::Nfs(NfsShare { server: source.server.clone(), path: source.path.clone(), options })
}

/// The paths of the pod's claims on the node's disk, by volume.
pub(crate) fn paths(pod: &Pod, assignments: &Assignments) -> Vec<(String, PathBuf)> {
    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let path = |volume: &Volume| {
        let claim = claim_name(pod_name, volume)?;
        match storage(bound_volume(pod, assignments, &claim).ok()?).ok()? {
            Storage::Local(local) => Some((volume.name.clone(), local.path().to_owned())),
            Storage::Nfs(_) | Storage::Csi(_) => None,
        }
    };
    volumes.filter_map(path).collect()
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
            ipv6: Default::default(),
            node_cpu_millis: 1000,
            node_memory_bytes: 1 << 30,
            assignments,
        }
    }

    /// The source of the pod's volume.
    fn resolve(pod: &Pod, assignments: &Assignments) -> (Result<Storage, String>, bool) {
        let volume = &pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0];
        match source(&context(pod, assignments), volume) {
            Some(VolumeSource::Persistent { storage, read_only }) => (storage, read_only),
            other => panic!("{other:?} is not a claim"),
        }
    }

    #[test]
    fn a_claim_has_the_storage_of_its_volume() {
        let (pod, local) = assignments(&json!({"local": {"path": "/disk"}}));
        let expected = Storage::Local(LocalVolume::Claimed("/disk".to_owned()));
        assert_eq!(resolve(&pod, &local), (Ok(expected), false));
        assert_eq!(paths(&pod, &local), [("data".to_owned(), "/disk".into())]);

        let nfs = json!({"server": "s", "path": "/p", "readOnly": true});
        let (pod, shared) = assignments(&json!({"nfs": nfs, "mountOptions": ["soft"]}));
        let share =
            NfsShare { server: "s".into(), path: "/p".into(), options: vec!["soft".into()] };
        assert_eq!(resolve(&pod, &shared), (Ok(Storage::Nfs(share)), true));
        assert!(paths(&pod, &shared).is_empty());
    }

    #[test]
    fn data_that_is_being_moved_or_was_moved_is_not_used() {
        for (node, is_held, is_here) in
            [("n", false, true), ("n", true, false), ("m", false, false)]
        {
            let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
            let (pod, mut assignments) = assignments(&json!({
                "local": {"path": "/disk"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
            }));
            if is_held {
                let key = (String::new(), "v".to_owned());
                let mut volume = PersistentVolume::clone(&assignments.volumes[&key]);
                let hold = ("pontoon.io/volume-hold".to_owned(), "somebody".to_owned());
                volume.metadata.annotations = Some([hold].into());
                assignments.volumes.insert(key, std::sync::Arc::new(volume));
            }
            assert_eq!(resolve(&pod, &assignments).0.is_ok(), is_here, "{node}");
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
