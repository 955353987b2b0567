//! The instances that a manager has lately heard from. They are only in its memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a request waits for a challenge.
const WAIT_TIME: Duration = Duration::from_secs(20);
/// How long a senior may take to answer. A quick reboot is delayed by that.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);
const INSTANCE_LIFETIME: Duration = Duration::from_secs(30);
/// A copy repeats its report at least twice in this time.
const REPORT_LIFETIME: Duration = Duration::from_secs(75);
/// The most instances of one node that are remembered.
const INSTANCES_MAX: usize = 16;

/// One boot of a machine that has a node's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub id: u64,
    /// By a manager's clock.
    pub admitted_at: Option<Timestamp>,
}

impl Instance {
    /// The instance after the response to its claim; `None` if it is refused.
    pub(crate) fn after(self, response: &InstanceResponse) -> Option<Self> {
        match response {
            InstanceResponse::Refused => None,
            InstanceResponse::Admitted(at) => Some(Self { admitted_at: Some(*at), ..self }),
            InstanceResponse::Challenge { .. } => Some(self),
        }
    }

    /// All managers agree on this order, so two instances never both give way.
    fn is_senior_to(self, other: Self) -> bool {
        let rank = |instance: Self| (instance.admitted_at.unwrap_or(Timestamp::MAX), instance.id);
        self.id != other.id && rank(self) < rank(other)
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum InstanceRequest {
    /// Asks whether the instance may run as the node.
    Claim(Instance),
    /// Answers the last challenge, and waits for the next.
    Wait { instance: Instance, answer: u64 },
    /// The machine at this address was refused, and is still on.
    ReportCopy(IpAddr),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum InstanceResponse {
    Admitted(Timestamp),
    Refused,
    Challenge { number: u64, copy: Option<IpAddr> },
}

/// The instances by the ids of their nodes.
#[derive(Default)]
pub(crate) struct InstanceRegistry(Mutex<BTreeMap<u64, watch::Sender<NodeInstances>>>);

#[derive(Default)]
struct NodeInstances {
    sightings: Vec<Sighting>,
    /// The number of the latest challenge.
    challenge: u64,
    copy: Option<(IpAddr, Instant)>,
}

struct Sighting {
    instance: Instance,
    /// The latest challenge that it has answered.
    answer: u64,
    at: Instant,
}

impl NodeInstances {
    fn note(&mut self, instance: Instance, answer: u64) {
        // Any other number may be that of another manager.
        let answer = if answer <= self.challenge { answer } else { 0 };
        self.sightings.retain(|sighting| sighting.instance.id != instance.id);
        self.sightings.insert(0, Sighting { instance, answer, at: Instant::now() });
        self.sightings.truncate(INSTANCES_MAX);
    }

    fn seniors(&self, junior: Instance) -> impl Iterator<Item = &Sighting> {
        let recent = self.sightings.iter().filter(|seen| seen.at.elapsed() < INSTANCE_LIFETIME);
        recent.filter(move |seen| seen.instance.is_senior_to(junior))
    }

    fn copy(&self) -> Option<IpAddr> {
        self.copy.filter(|(_, at)| at.elapsed() < REPORT_LIFETIME).map(|(address, _)| address)
    }
}

impl InstanceRegistry {
    /// Whether an instance of the node waits at this manager, and answers a challenge now.
    pub(crate) async fn answers(&self, node_id: u64) -> bool {
        let Some(node) = self.0.lock().get(&node_id).cloned() else { return false };
        if node.borrow().sightings.iter().all(|seen| seen.at.elapsed() >= INSTANCE_LIFETIME) {
            return false;
        }

        node.send_modify(|node| node.challenge += 1);
        let challenge = node.borrow().challenge;
        let mut changes = node.subscribe();
        let answered =
            changes.wait_for(|node| node.sightings.iter().any(|seen| seen.answer >= challenge));
        timeout(CHALLENGE_TIMEOUT, answered).await.is_ok()
    }

    pub(crate) async fn handle(&self, node_id: u64, request: InstanceRequest) -> InstanceResponse {
        let node = self.0.lock().entry(node_id).or_default().clone();
        match request {
            InstanceRequest::Claim(instance) => claim(&node, instance).await,
            InstanceRequest::Wait { instance, answer } => wait(&node, instance, answer).await,
            InstanceRequest::ReportCopy(address) => {
                node.send_modify(|node| {
                    node.copy = Some((address, Instant::now()));
                    node.challenge += 1;
                });
                InstanceResponse::Refused
            }
        }
    }
}

async fn claim(node: &watch::Sender<NodeInstances>, instance: Instance) -> InstanceResponse {
    let admitted_at = instance.admitted_at.unwrap_or_else(Timestamp::now);
    let mut challenge = None;
    node.send_modify(|node| {
        if node.seniors(instance).next().is_some() {
            node.challenge += 1;
            challenge = Some(node.challenge);
        } else if instance.admitted_at.is_none() {
            // A machine that boots at the same time must wait for this one's answer.
            node.note(Instance { admitted_at: Some(admitted_at), ..instance }, 0);
        }
    });
    let Some(challenge) = challenge else { return InstanceResponse::Admitted(admitted_at) };

    let mut changes = node.subscribe();
    let answered =
        changes.wait_for(|node| node.seniors(instance).any(|senior| senior.answer >= challenge));
    match timeout(CHALLENGE_TIMEOUT, answered).await {
        Ok(_) => InstanceResponse::Refused,
        Err(_) => InstanceResponse::Admitted(admitted_at),
    }
}

async fn wait(
    node: &watch::Sender<NodeInstances>,
    instance: Instance,
    answer: u64,
) -> InstanceResponse {
    node.send_modify(|node| node.note(instance, answer));
    let mut changes = node.subscribe();
    drop(timeout(WAIT_TIME, changes.wait_for(|node| node.challenge != answer)).await);

    let node = node.borrow();
    InstanceResponse::Challenge { number: node.challenge, copy: node.copy() }
}

#[cfg(test)]
mod tests {
    use super::InstanceRequest::{Claim, ReportCopy, Wait};
    use super::InstanceResponse::{Challenge, Refused};
    use super::*;

    const NODE: u64 = 7;
    const ORIGINAL: Instance = Instance { id: 2, admitted_at: Some(Timestamp::UNIX_EPOCH) };
    const BOOTED: Instance = Instance { id: 1, admitted_at: None };

    /// Whether a claim is refused while another instance answers its challenges.
    async fn is_refused(claimant: Instance, instance: Instance) -> bool {
        let registry = InstanceRegistry::default();
        let run = async {
            let mut answer = 0;
            while let Challenge { number, .. } =
                registry.handle(NODE, Wait { instance, answer }).await
            {
                answer = number;
            }
        };
        tokio::select! {
            biased;
            () = run => unreachable!(),
            response = registry.handle(NODE, Claim(claimant)) => response == Refused,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_junior_of_two_live_instances_is_refused() {
        let later = Instance { admitted_at: Timestamp::from_second(1).ok(), ..BOOTED };
        for junior in [BOOTED, later] {
            assert!(is_refused(junior, ORIGINAL).await);
            assert!(!is_refused(ORIGINAL, junior).await);
        }
        assert!(!is_refused(Instance { admitted_at: None, ..ORIGINAL }, ORIGINAL).await);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_from_before_a_reboot_prove_nothing() {
        for answer in [0, 9] {
            let registry = InstanceRegistry::default();
            let stale = || registry.handle(NODE, Wait { instance: ORIGINAL, answer });
            let (_, response, _) =
                tokio::join!(stale(), registry.handle(NODE, Claim(BOOTED)), stale());
            assert_ne!(response, Refused);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_hears_of_a_copy_until_that_is_off() {
        let (registry, address) = (InstanceRegistry::default(), IpAddr::from([192, 0, 2, 1]));
        let wait = |answer| registry.handle(NODE, Wait { instance: ORIGINAL, answer });
        registry.handle(NODE, ReportCopy(address)).await;
        assert_eq!(wait(0).await, Challenge { number: 1, copy: Some(address) });

        tokio::time::advance(REPORT_LIFETIME).await;
        assert_eq!(wait(1).await, Challenge { number: 1, copy: None });
    }
}
