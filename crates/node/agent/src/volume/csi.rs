//! Translates what the API says about a CSI volume and its driver. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, Container, PersistentVolume, Pod, SecretReference,
    Volume,
};
use k8s_openapi::api::storage::v1::CSIDriver;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::{all_containers, ephemeral_containers, spec};
use pontoon_container::HostDevice;
use pontoon_model::csi::{self, VolumeId};
use pontoon_model::names::ANNOTATION_NO_NODE_EXPANSION;
use pontoon_model::volumes::{Sharing, absolute_path, claim_name, claimed_size, volume_name};
use pontoon_mounts::{
    ClaimSize, CsiPod, CsiVolume, DriverSettings, FsGroupPolicy, PreparedVolume, Storage,
    VolumeSource, VolumeSpec,
};

use crate::container::ConfigError;

/// A volume of the pod whose claim is bound to `bound`, which has this source.
pub(super) fn claimed(
    pod: &Pod,
    volume: &Volume,
    bound: &PersistentVolume,
    source: &CSIPersistentVolumeSource,
) -> CsiVolume {
    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let claim = claim_name(pod_name, volume);
    // The pod's volumes with one claim share their mount.
    let mut same =
        spec(pod).volumes.iter().flatten().filter(|it| claim_name(pod_name, it) == claim);
    let is_only_read = same.all(|it| {
        it.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true))
    });
    let secret = |reference: &Option<SecretReference>| {
        reference.clone().and_then(|reference| reference.namespace.zip(reference.name))
    };
    let spec = bound.spec.as_ref();

    CsiVolume {
        driver: source.driver.clone(),
        handle: source.volume_handle.clone(),
        name: bound.metadata.name.clone().unwrap_or_default(),
        pod: csi_pod(pod),
        name_in_pod: volume.name.clone(),
        claim,
        is_block: is_block(bound),
        read_only: is_only_read || source.read_only == Some(true),
        access_modes: spec.and_then(|spec| spec.access_modes.clone()).unwrap_or_default(),
        fs_type: source.fs_type.clone().unwrap_or_default(),
        mount_options: spec.and_then(|spec| spec.mount_options.clone()).unwrap_or_default(),
        attributes: source.volume_attributes.clone().unwrap_or_default(),
        stage_secret: secret(&source.node_stage_secret_ref),
        publish_secret: secret(&source.node_publish_secret_ref),
        expand_secret: secret(&source.node_expand_secret_ref),
    }
}

/// An inline volume, which the driver makes when it publishes it.
pub(super) fn inline(pod: &Pod, name: &str, source: &CSIVolumeSource) -> VolumeSource {
    let (pod, read_only) = (csi_pod(pod), source.read_only == Some(true));
    let secret = source.node_publish_secret_ref.as_ref();
    // Kubelet hashes the pod's uid and the volume's name, in the way of an attachment's name.
    let handle = VolumeId { driver: name, handle: &pod.uid }.attachment_name("");

    let volume = CsiVolume {
        driver: source.driver.clone(),
        handle,
        name: name.to_owned(),
        name_in_pod: name.to_owned(),
        read_only,
        fs_type: source.fs_type.clone().unwrap_or_default(),
        attributes: source.volume_attributes.clone().unwrap_or_default(),
        publish_secret: secret.map(|secret| (pod.namespace.clone(), secret.name.clone())),
        pod,
        ..CsiVolume::default()
    };
    VolumeSource::Persistent { storage: Ok(Storage::Csi(Box::new(volume))), read_only }
}

fn csi_pod(pod: &Pod) -> CsiPod {
    let security = spec(pod).security_context.as_ref();
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    CsiPod {
        namespace: pod.metadata.namespace.clone().unwrap_or_default(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        service_account: spec(pod).service_account_name.clone().unwrap_or_default(),
        fs_group: security.and_then(|security| u32::try_from(security.fs_group?).ok()),
        trusts_root_group: policy == Some("OnRootMismatch"),
    }
}

pub(super) fn is_block(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
}

/// Whether a container mounts the volume with this name, and whether one has it as a device.
fn uses(pod: &Pod, name: &str) -> (bool, bool) {
    let of_containers = all_containers(pod).map(|it| (&it.volume_mounts, &it.volume_devices));
    let of_ephemeral =
        ephemeral_containers(pod).iter().map(|it| (&it.volume_mounts, &it.volume_devices));

    let (mut is_mounted, mut is_device) = (false, false);
    for (mounts, devices) in of_containers.chain(of_ephemeral) {
        is_mounted |= mounts.iter().flatten().any(|mount| mount.name == name);
        is_device |= devices.iter().flatten().any(|device| device.name == name);
    }
    (is_mounted, is_device)
}

/// Whether this is a CSI volume that no container uses. Its driver is not bothered with it.
pub(super) fn is_unused(pod: &Pod, volume: &VolumeSpec) -> bool {
    volume.source.is_csi() && uses(pod, &volume.name) == (false, false)
}

/// Fails if a container takes a block device for a file system, or the reverse.
pub(super) fn check_mode(pod: &Pod, name: &str, bound: &PersistentVolume) -> Result<(), String> {
    let (mode, field) = match (is_block(bound), uses(pod, name)) {
        (true, (true, _)) => ("Block", "volumeMounts"),
        (false, (_, true)) => ("Filesystem", "volumeDevices"),
        _ => return Ok(()),
    };
    Err(format!(
        "Unable to attach or mount volumes: volume {name} has volumeMode {mode}, but is specified \
         in {field}"
    ))
}

/// The block devices of a container's `volumeDevices`.
pub(super) fn devices(
    container: &Container,
    volumes: &BTreeMap<String, PreparedVolume>,
) -> Result<Vec<HostDevice>, ConfigError> {
    let mut devices = Vec::new();
    for device in container.volume_devices.iter().flatten() {
        let missing = || ConfigError::NoObject { kind: "volume", name: device.name.clone() };
        let volume = volumes.get(&device.name).ok_or_else(missing)?;
        devices.push(HostDevice {
            host_path: volume.path.to_string_lossy().into_owned(),
            path: absolute_path(&device.device_path),
            access: if volume.read_only { "r" } else { "rwm" }.to_owned(),
        });
    }
    Ok(devices)
}

pub(crate) fn settings(driver: &CSIDriver) -> DriverSettings {
    let spec = &driver.spec;
    let modes = spec.volume_lifecycle_modes.as_deref().unwrap_or_default();
    let has_mode = |wanted: &str| modes.iter().any(|mode| mode == wanted);
    let tokens = csi::token_requests(driver).map(|(audience, time)| (audience.to_owned(), time));

    DriverSettings {
        skips_attachment: !csi::needs_attachment(Some(driver)),
        refuses_claims: !modes.is_empty() && !has_mode("Persistent"),
        takes_inline_volumes: has_mode("Ephemeral"),
        wants_pod_info: spec.pod_info_on_mount == Some(true),
        wants_republish: spec.requires_republish == Some(true),
        tokens: tokens.collect(),
        wants_tokens_in_secrets: spec.service_account_token_in_secrets == Some(true),
        fs_group_policy: match spec.fs_group_policy.as_deref() {
            Some("File") => FsGroupPolicy::All,
            Some("None") => FsGroupPolicy::None,
            _ => FsGroupPolicy::ReadWriteOnceWithFsType,
        },
    }
}

/// See [`CsiCluster::claim_size`](pontoon_mounts::CsiCluster::claim_size).
pub(crate) fn claim_size(
    assignments: &Assignments,
    namespace: &str,
    name: &str,
) -> Option<ClaimSize> {
    let claim = assignments.claims.get(&(namespace.to_owned(), name.to_owned()))?;
    let volume = assignments.volumes.get(&(String::new(), volume_name(claim)?.to_owned()))?;
    let uid = claim.metadata.uid.clone()?;
    if let Some(bytes) = csi::pending_expansion(claim, volume) {
        return Some(ClaimSize { uid, bytes, is_pending: true });
    }

    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
    let annotations = claim.metadata.annotations.as_ref();
    let is_exempt = annotations.is_some_and(|all| all.contains_key(ANNOTATION_NO_NODE_EXPANSION));
    (Sharing::of(modes) == Sharing::Cluster && !is_exempt).then(|| ClaimSize {
        uid,
        bytes: claimed_size(claim),
        is_pending: false,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(container: &Value, read_only: [bool; 2]) -> Pod {
        let claim = |name: &str, read_only: bool| json!({"name": name, "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}});
        let volumes = [claim("a", read_only[0]), claim("b", read_only[1])];
        let spec = json!({"containers": [container], "volumes": volumes});
        serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec}))
            .unwrap()
    }

    fn bound(mode: &str) -> PersistentVolume {
        let spec = json!({"volumeMode": mode, "csi": {"driver": "d", "volumeHandle": "h"}});
        serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_claim_that_a_pod_has_twice_is_writable_if_one_of_them_is() {
        let volume = bound("Filesystem");
        for (read_only, expected) in [([true, true], true), ([true, false], false)] {
            let pod = pod(&json!({"name": "c"}), read_only);
            let first = &spec(&pod).volumes.as_ref().unwrap()[0];
            let source = csi::source(&volume).unwrap();
            assert_eq!(claimed(&pod, first, &volume, source).read_only, expected);
        }
    }

    #[test]
    fn a_volume_is_used_in_its_own_mode_only() {
        let container = json!({
            "name": "c", "volumeMounts": [{"name": "a", "mountPath": "/a"}],
            "volumeDevices": [{"name": "b", "devicePath": "/dev/b"}],
        });
        let pod = pod(&container, [false; 2]);
        let fits = |mode| ["a", "b"].map(|name| check_mode(&pod, name, &bound(mode)).is_ok());
        assert_eq!([fits("Filesystem"), fits("Block")], [[true, false], [false, true]]);
    }

    #[test]
    fn an_inline_volume_has_the_handle_that_kubelet_gives_it() {
        let source = inline(&pod(&json!({"name": "c"}), [false; 2]), "v", &<_>::default());
        let VolumeSource::Persistent { storage: Ok(Storage::Csi(volume)), .. } = source else {
            panic!("{source:?}");
        };
        assert_eq!(
            volume.handle,
            "csi-e6184ce10e266134fdcfa401e8f1a95005bcd4f18d16b62b757323e2833fe9a9"
        );
    }
}
