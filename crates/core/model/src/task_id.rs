//! The ids of Swarm's tasks. A task is one run of a container: when the container restarts in its
//! pod, that is another task. So the ID consists of the pod's uid and the number of the run.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::swarm_id;

/// The bits of a number that are the same in all random UUIDs: the version, and the variant.
const VERSION_SHIFT: u32 = 76;
const VARIANT_SHIFT: u32 = 62;
const VERSION: u128 = 4;
const VARIANT: u128 = 2;
/// How many runs have different ids. The history is shorter.
const RUNS: u32 = 64;
/// The bits of the run's number that are in place of the version. These also change the first 12
/// digits of the ID, which `docker service ps` shows.
const SHORT_BITS: u32 = 4;
const SHORT_MASK: u32 = (1 << SHORT_BITS) - 1;

/// The id of a task: of the pod with this uid, after its container was restarted `run` times. The
/// first one is the id of the pod. `None` if the uid is not a UUID.
#[must_use]
pub fn task_id(uid: &str, run: u32) -> Option<String> {
    let hex: String = uid.chars().filter(|c| *c != '-').collect();
    let number = u128::from_str_radix(&hex, 16).ok()?;
    swarm_id::from_uid(&format!("{:032x}", number ^ spread(run % RUNS)))
}

/// The uid of the pod of a task, and which run of its container it is, modulo 64. `None` if this is
/// not a whole id.
#[must_use]
pub fn pod_of(id: &str) -> Option<(String, u32)> {
    let hex: String = swarm_id::to_uid(id)?.chars().filter(|c| *c != '-').collect();
    let number = u128::from_str_radix(&hex, 16).ok()?;
    let version = ((number >> VERSION_SHIFT) & 15) ^ VERSION;
    let variant = ((number >> VARIANT_SHIFT) & 3) ^ VARIANT;
    let run = u32::try_from((variant << SHORT_BITS) | version).ok()?;
    let hex = format!("{:032x}", number ^ spread(run));
    Some(([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"), run))
}

/// The ID of a service's container in Docker's API. It depends on the number of restarts, because
/// each run has its own.
#[must_use]
pub fn container_id(pod_uid: &str, container: &str, restarts: u32) -> String {
    let digest = Sha256::digest(format!("{pod_uid}/{container}/{restarts}"));
    HEXLOWER.encode(&digest)
}

/// The number of a run in the bits of the version and the variant.
fn spread(run: u32) -> u128 {
    let (low, high) = (u128::from(run & SHORT_MASK), u128::from(run >> SHORT_BITS));
    (low << VERSION_SHIFT) | (high << VARIANT_SHIFT)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "f81d4fae-7dec-41d0-a765-00a0c91e6bf6";

    #[test]
    fn each_run_has_its_own_id_and_leads_to_the_pod() {
        assert_eq!(task_id(UID, 0), swarm_id::from_uid(UID));
        let ids: std::collections::BTreeSet<String> =
            (0..RUNS).filter_map(|run| task_id(UID, run)).collect();
        assert_eq!(ids.len(), 64);
        for run in [0, 1, 5, 63, 64, 1000] {
            let id = task_id(UID, run).unwrap();
            assert_eq!(pod_of(&id), Some((UID.to_owned(), run % RUNS)));
        }
        // The command line shows 12 digits, and accepts them in place of the ID.
        for first in [0, 7, 100] {
            let ids =
                (first..first + 16).filter_map(|run| Some(task_id(UID, run)?[..12].to_owned()));
            assert_eq!(ids.collect::<std::collections::BTreeSet<String>>().len(), 16);
        }
        assert_eq!(task_id("no uid", 0), None);
        assert_eq!(pod_of("web"), None);
    }
}
