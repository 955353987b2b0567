//! How full the pods' volumes are. No volume is walked for this: a claim has the metrics of its
//! file system, its quota or its CSI driver, and an `emptyDir` those from the check of its limit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::spec;
use pontoon_model::volumes::claim_name;
use pontoon_mounts::{Csi, CsiUsage};

use crate::volume::persistent;

/// After this many seconds, metrics are dropped: their disk does not respond.
const MAX_AGE: i64 = 120;

/// An amount of bytes or inodes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Space {
    pub used: u64,
    /// 0 if there is no limit.
    pub capacity: u64,
    pub available: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct VolumeSample {
    pub at: Timestamp,
    pub claim: Option<String>,
    pub bytes: Space,
    pub inodes: Space,
}

/// A pod's uid, and the name of its volume.
type VolumeKey = (String, String);

/// The newest metrics of all volumes.
#[derive(Default)]
pub(crate) struct VolumeSamples {
    samples: Mutex<BTreeMap<VolumeKey, VolumeSample>>,
    is_measuring: AtomicBool,
}

impl VolumeSamples {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<VolumeKey, VolumeSample>> {
        self.samples.lock()
    }

    /// The volumes of a pod, with their names.
    pub(crate) fn of_pod(&self, uid: &str) -> Vec<(String, VolumeSample)> {
        let samples = self.lock();
        let from_pod = samples.range((uid.to_owned(), String::new())..);
        let of_pod = from_pod.take_while(|((pod, _), _)| pod == uid);
        of_pod.map(|((_, name), sample)| (name.clone(), sample.clone())).collect()
    }

    /// Notes the bytes and the files in an `emptyDir` with this limit.
    pub(crate) fn set_empty_dir(&self, uid: &str, name: &str, [used, files]: [u64; 2], limit: u64) {
        let sample = VolumeSample {
            at: Timestamp::now(),
            claim: None,
            bytes: Space { used, capacity: limit, available: limit.saturating_sub(used) },
            inodes: Space { used: files, ..Space::default() },
        };
        self.lock().insert((uid.to_owned(), name.to_owned()), sample);
    }

    /// Notes what the CSI drivers have said last.
    pub(crate) fn set_csi(&self, csi: &Csi) {
        for (volume, CsiUsage { at, bytes, inodes }) in csi.usage() {
            let [bytes, inodes] = [bytes, inodes].map(|usage| {
                let amounts = [usage.used, usage.total, usage.available];
                let [used, capacity, available] = amounts.map(|it| it.max(0).unsigned_abs());
                Space { used, capacity, available }
            });
            let sample = VolumeSample { at, claim: volume.claim.clone(), bytes, inodes };
            self.lock().insert((volume.pod.uid.clone(), volume.name_in_pod.clone()), sample);
        }
    }

    /// Starts to measure the claims of these pods. That has a thread of its own, and never a
    /// second one, because the access to a network disk can block forever.
    pub(crate) fn measure(self: &Arc<Self>, pods: &[Arc<Pod>], assignments: &Assignments) {
        let now = Timestamp::now().as_second();
        self.lock().retain(|_, sample| now - sample.at.as_second() < MAX_AGE);
        let claims: Vec<_> = pods.iter().flat_map(|pod| claims(pod, assignments)).collect();
        if claims.is_empty() || self.is_measuring.swap(true, Ordering::AcqRel) {
            return;
        }
        let samples = self.clone();
        let measure = move || {
            for (key, claim, path) in claims {
                if let Some(sample) = of_file_system(&path, claim) {
                    samples.lock().insert(key, sample);
                }
            }
            samples.is_measuring.store(false, Ordering::Release);
        };
        if let Err(error) = std::thread::Builder::new().name("volumes".to_owned()).spawn(measure) {
            self.is_measuring.store(false, Ordering::Release);
            tracing::debug!(%error, "cannot measure volumes");
        }
    }
}

/// The volumes of a pod whose claims are on the node's disks, with the claim's name and path.
fn claims(pod: &Pod, assignments: &Assignments) -> Vec<(VolumeKey, String, PathBuf)> {
    let with_claim = |(name, path): (String, PathBuf)| {
        let volume = spec(pod).volumes.iter().flatten().find(|volume| volume.name == name)?;
        let claim = claim_name(pod.metadata.name.as_deref()?, volume)?;
        Some(((pod.metadata.uid.clone()?, name), claim, path))
    };
    persistent::paths(pod, assignments).into_iter().filter_map(with_claim).collect()
}

/// For a directory with a project quota, the kernel reports the metrics of the quota.
fn of_file_system(path: &Path, claim: String) -> Option<VolumeSample> {
    let disk = rustix::fs::statvfs(path).ok()?;
    let space = |unit: u64, all: u64, free: u64, available: u64| Space {
        used: all.saturating_sub(free).saturating_mul(unit),
        capacity: all.saturating_mul(unit),
        available: available.saturating_mul(unit),
    };
    Some(VolumeSample {
        at: Timestamp::now(),
        claim: Some(claim),
        bytes: space(disk.f_frsize, disk.f_blocks, disk.f_bfree, disk.f_bavail),
        inodes: space(1, disk.f_files, disk.f_ffree, disk.f_favail),
    })
}
