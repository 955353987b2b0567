//! The pods that wait in a [rehearsal](pontoon_model::rehearsal), because no filter could keep them
//! from what belongs to the original.

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{containers, uses_host_network};
use pontoon_model::rehearsal::{Outlet, Rehearsal};
use pontoon_mounts::{NamedVolumes, Storage, VolumeSource};

/// The option by which the sidecars of CSI find their driver, and the images of a controller's.
const CSI_OPTION: &str = "-csi-address";
const CSI_IMAGES: [&str; 4] = ["csi-provisioner", "csi-attacher", "csi-snapshotter", "csi-resizer"];

/// Why the pod must not start. `has_remote_volume` says whether one of its volumes [`is_remote`].
pub(crate) fn obstacle(
    rehearsal: &Rehearsal,
    pod: &Pod,
    has_remote_volume: bool,
) -> Option<String> {
    let needs = [
        (uses_host_network(pod), Outlet::Network, "it uses the host's network"),
        (uses_host_network(pod), Outlet::LoadBalancers, "it could announce addresses on the host"),
        (has_remote_volume, Outlet::Storage, "it could write to the original's NFS or CSI storage"),
        (is_csi_driver(pod), Outlet::Storage, "it could detach and delete the original's disks"),
    ];
    let (_, outlet, why) =
        needs.into_iter().find(|(applies, outlet, _)| *applies && !rehearsal.allows(*outlet))?;
    Some(format!("{why}, and {}", outlet.refusal()))
}

/// Whether a volume's data is on another server.
pub(crate) fn is_remote(source: &VolumeSource, named: &NamedVolumes) -> bool {
    match source {
        VolumeSource::Persistent { storage, .. } => {
            matches!(storage, Ok(Storage::Nfs(_) | Storage::Csi(_)))
        }
        VolumeSource::Docker(settings) => {
            // An existing volume keeps the options with which it was created.
            let existing = named.get(&settings.name).ok().flatten();
            let options = existing.as_ref().map_or(&settings.options, |volume| &volume.options);
            options.get("type").is_some_and(|kind| kind.starts_with("nfs"))
        }
        _ => false,
    }
}

fn is_csi_driver(pod: &Pod) -> bool {
    let lists = containers(pod).iter().flat_map(|container| [&container.command, &container.args]);
    let mut images = containers(pod).iter().filter_map(|container| container.image.as_ref());
    lists.flatten().flatten().any(|word| word.contains(CSI_OPTION))
        || images.any(|image| CSI_IMAGES.iter().any(|sidecar| image.contains(sidecar)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_waits_for_each_outlet_that_it_could_use() {
        let plain = json!({"containers": []});
        let on_host = json!({"containers": [], "hostNetwork": true});
        let driver = json!({"containers": [{"name": "c", "args": ["--csi-address=/csi.sock"]}]});

        for (spec, has_remote_volume, allowed, awaited) in [
            (&plain, false, "", None),
            (&plain, true, "network", Some("storage`")),
            (&plain, true, "storage", None),
            (&driver, false, "network", Some("storage`")),
            (&on_host, false, "", Some("network`")),
            (&on_host, false, "network", Some("load-balancers`")),
            (&on_host, true, "all", None),
        ] {
            let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            let found = obstacle(&Rehearsal::parse(allowed), &pod, has_remote_volume);
            let last_word = found.as_ref().and_then(|why| why.rsplit(' ').next());
            assert_eq!(last_word, awaited, "{spec} with {allowed:?}");
        }
    }
}
