//! What a driver is told about a volume. Pure.

use pontoon_csi::Capabilities;
use pontoon_csi::messages::{AccessMode, MountVolume, Texts, VolumeCapability};

use super::volume::{CsiVolume, DriverSettings, FsGroupPolicy};

/// The key of the pod's tokens, in the volume's context or in its secrets.
pub(super) const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

pub(super) fn capability(volume: &CsiVolume, driver: Capabilities) -> VolumeCapability {
    let mode = match volume.access_modes.first().map(String::as_str) {
        Some("ReadOnlyMany") => AccessMode::MULTI_NODE_READER_ONLY,
        Some("ReadWriteMany") => AccessMode::MULTI_NODE_MULTI_WRITER,
        _ if !driver.counts_writers => AccessMode::SINGLE_NODE_WRITER,
        Some("ReadWriteOncePod") => AccessMode::SINGLE_NODE_SINGLE_WRITER,
        _ => AccessMode::SINGLE_NODE_MULTI_WRITER,
    };
    let group = volume.pod.fs_group.filter(|_| driver.sets_group);
    let mount = || MountVolume {
        fs_type: volume.fs_type.clone(),
        mount_flags: volume.mount_options.clone(),
        volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
    };

    VolumeCapability {
        block: volume.is_block.then_some(()),
        mount: (!volume.is_block).then(mount),
        access_mode: Some(AccessMode { mode }),
    }
}

/// The context with which a volume is published. What the node says about the pod replaces what an
/// inline volume claims.
pub(super) fn volume_context(volume: &CsiVolume, settings: &DriverSettings) -> Texts {
    let mut context = volume.attributes.clone();
    if settings.wants_pod_info {
        let pod = &volume.pod;
        let is_inline = volume.claim.is_none().to_string();
        let info = [
            ("pod.name", &pod.name),
            ("pod.namespace", &pod.namespace),
            ("pod.uid", &pod.uid),
            ("serviceAccount.name", &pod.service_account),
            ("ephemeral", &is_inline),
        ];
        context.extend(info.map(|(key, text)| (format!("csi.storage.k8s.io/{key}"), text.clone())));
    }
    context
}

/// Fails unless the driver's CSIDriver allows this kind of volume.
pub(super) fn check_lifecycle(volume: &CsiVolume, settings: &DriverSettings) -> Result<(), String> {
    let mode = match volume.claim {
        Some(_) if settings.refuses_claims => "Persistent",
        None if !settings.takes_inline_volumes => "Ephemeral",
        _ => return Ok(()),
    };
    let driver = &volume.driver;
    Err(format!("it needs a CSIDriver {driver} that has {mode:?} in its volumeLifecycleModes"))
}

/// The group to which the node gives the volume's files, if any.
pub(super) fn group_to_set(
    volume: &CsiVolume,
    settings: &DriverSettings,
    driver: Capabilities,
) -> Option<u32> {
    let is_exclusive = |mode: &String| mode.starts_with("ReadWriteOnce");
    let is_wanted = match settings.fs_group_policy {
        FsGroupPolicy::None => false,
        FsGroupPolicy::All => true,
        FsGroupPolicy::ReadWriteOnceWithFsType => {
            !volume.fs_type.is_empty()
                && (volume.claim.is_none() || volume.access_modes.iter().any(is_exclusive))
        }
    };
    let is_possible = !volume.read_only && !volume.is_block && !driver.sets_group;
    volume.pod.fs_group.filter(|_| is_wanted && is_possible)
}

#[cfg(test)]
mod tests {
    use super::super::volume::CsiPod;
    use super::*;

    fn claim(mode: &str, fs_type: &str) -> CsiVolume {
        CsiVolume {
            claim: Some("c".to_owned()),
            access_modes: vec![mode.to_owned()],
            fs_type: fs_type.to_owned(),
            pod: CsiPod { fs_group: Some(7), name: "p".to_owned(), ..CsiPod::default() },
            ..CsiVolume::default()
        }
    }

    #[test]
    fn access_modes_depend_on_what_the_driver_tells_apart() {
        let modes = |counts_writers| {
            ["ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany", "ReadWriteMany"].map(|mode| {
                let driver = Capabilities { counts_writers, ..Capabilities::default() };
                capability(&claim(mode, ""), driver).access_mode.unwrap().mode
            })
        };
        assert_eq!((modes(false), modes(true)), ([1, 1, 3, 5], [7, 6, 3, 5]));
    }

    #[test]
    fn the_group_is_set_by_the_node_or_the_driver_or_not_at_all() {
        use FsGroupPolicy::{All, ReadWriteOnceWithFsType as Usual};
        let plain = Capabilities::default();
        for (policy, volume, expected) in [
            (Usual, claim("ReadWriteOnce", "ext4"), Some(7)),
            (Usual, claim("ReadWriteOnce", ""), None),
            (Usual, claim("ReadWriteMany", "nfs"), None),
            (All, claim("ReadWriteMany", ""), Some(7)),
            (All, CsiVolume { read_only: true, ..claim("ReadWriteOnce", "ext4") }, None),
            (FsGroupPolicy::None, claim("ReadWriteOnce", "ext4"), None),
        ] {
            let settings = DriverSettings { fs_group_policy: policy, ..DriverSettings::default() };
            assert_eq!(group_to_set(&volume, &settings, plain), expected, "{policy:?} {volume:?}");
        }

        let (volume, able) =
            (claim("ReadWriteOnce", "ext4"), Capabilities { sets_group: true, ..plain });
        assert_eq!(group_to_set(&volume, &DriverSettings::default(), able), None);
        let told = |driver| capability(&volume, driver).mount.unwrap().volume_mount_group;
        assert_eq!([told(able), told(plain)], ["7", ""]);
    }

    #[test]
    fn a_pod_cannot_pose_as_another() {
        let key = "csi.storage.k8s.io/pod.name";
        let attributes = [(key.to_owned(), "other".to_owned())].into();
        let volume = CsiVolume { attributes, claim: None, ..claim("", "") };
        let settings = DriverSettings { wants_pod_info: true, ..DriverSettings::default() };

        assert_eq!(volume_context(&volume, &settings)[key], "p");
        assert!(check_lifecycle(&volume, &settings).unwrap_err().contains("Ephemeral"));
    }
}
