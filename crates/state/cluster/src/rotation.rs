//! The nodes' progress during a CA rotation. A manager connects to each node as it will after the
//! rotation: with a certificate of the new CA, and trusting no other.

use futures::future::join_all;
use pontoon_store::Read;
use serde::Serialize;

use crate::dialer::{AddressSource, NodeDialer};
use crate::identity::NodeRole;
use crate::identity::certificate::{CertificateRequest, NodeCredentials};
use crate::readiness;
use crate::records::{ClusterRecord, ClusterRecords, NodeRecord};
use crate::rpc::RpcError;
use crate::signing::sign_by;
use crate::tls::Tls;

/// What to do with nodes that missed the end of a rotation.
pub const REJOIN_ADVICE: &str = "run `pontoon leave --force` on each, `pontoon node rm NAME --force` here, and let it join again \
                                        with a new token";
/// Concurrent requests to nodes.
const CONCURRENT_REQUESTS: usize = 64;

/// A node's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RotationState {
    /// It no longer needs the former CA.
    Ready,
    /// It responds, but still needs the former CA.
    Waiting,
    /// It does not respond.
    Silent,
}

/// A node and its progress.
#[derive(Debug, Serialize)]
pub struct NodeRotation {
    pub name: String,
    pub role: NodeRole,
    pub state: RotationState,
    /// Whether it has a vote in the raft group.
    #[serde(skip)]
    pub is_voter: bool,
}

impl RotationState {
    fn advice(self) -> &'static str {
        match self {
            Self::Ready => "needs nothing",
            Self::Waiting => "has no certificate of the new CA yet: try again in a minute",
            Self::Silent => {
                "does not answer: start it, or remove it with `pontoon node rm NAME --force`"
            }
        }
    }
}

/// The progress of each node, as `this_node` finds it now. `tls` has its present certificate.
///
/// # Errors
/// When the store fails.
pub async fn progress(
    records: &ClusterRecords,
    cluster: &ClusterRecord,
    this_node: &NodeRecord,
    tls: &Tls,
) -> Result<Vec<NodeRotation>, RpcError> {
    let nodes = records.nodes(Read::Linearizable).await?;
    let request = CertificateRequest::create().map_err(|e| RpcError::internal(&e))?;
    let certificate_pem = sign_by(&cluster.ca, cluster, this_node, &request.request_pem)?;
    let credentials = NodeCredentials {
        certificate_pem,
        key_pem: request.key_pem,
        ca_pem: cluster.ca.certificate_pem.clone(),
    };
    let tls_after_rotation = Tls::new(credentials).map_err(|e| RpcError::internal(&e))?;
    let dialer = |tls| NodeDialer::new(tls, AddressSource::Records(records.clone()));
    let (before_rotation, after_rotation) = (dialer(tls), dialer(&tls_after_rotation));

    let check = async |node: NodeRecord| {
        let with_new_ca = || readiness::request(&after_rotation, &node.name);
        let state = if with_new_ca().await.is_ok() {
            RotationState::Ready
        } else if readiness::request(&before_rotation, &node.name).await.is_err() {
            RotationState::Silent
        } else if with_new_ca().await.is_ok() {
            // The first request may have failed because the node was busy.
            RotationState::Ready
        } else {
            RotationState::Waiting
        };
        let is_voter = node.is_voter();
        NodeRotation { name: node.name, role: node.role, state, is_voter }
    };
    let (mut nodes, mut statuses) = (nodes.into_iter(), Vec::new());
    while nodes.len() > 0 {
        statuses.extend(join_all(nodes.by_ref().take(CONCURRENT_REQUESTS).map(&check)).await);
    }
    Ok(statuses)
}

/// Fails if a node still needs the former CA, or may need it.
///
/// # Errors
/// With the reason for each such node.
pub fn check_rotation_finished(nodes: &[NodeRotation]) -> Result<(), RpcError> {
    let unready = nodes.iter().filter(|node| node.state != RotationState::Ready);
    let unready: Vec<String> =
        unready.map(|node| format!("{} {}", node.name, node.state.advice())).collect();
    if unready.is_empty() {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "the former CA is still needed: {}; --force finishes the rotation anyway, and these nodes must then leave \
         (`pontoon leave --force`), be removed, and join again",
        unready.join("; ")
    )))
}

/// Fails if the end of the rotation would lock out managers without which there is no quorum. Then
/// nobody could remove them, or admit them again.
///
/// # Errors
/// With the names of these managers.
pub fn check_quorum_is_ready(nodes: &[NodeRotation]) -> Result<(), RpcError> {
    let voters = || nodes.iter().filter(|node| node.is_voter);
    let ready = voters().filter(|node| node.state == RotationState::Ready).count();
    let locked_out =
        voters().filter(|node| !matches!(node.state, RotationState::Ready | RotationState::Silent));
    let locked_out: Vec<&str> = locked_out.map(|node| node.name.as_str()).collect();
    if locked_out.is_empty() || ready * 2 > voters().count() {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "the managers would lose their quorum, because some still need the former CA: {}; try again when \
         `pontoon ca status` shows them as ready",
        locked_out.join(", ")
    )))
}

/// The warning about nodes that still need the former CA, or may need it, when it ends by force.
pub fn forced_finish_warning(nodes: &[NodeRotation]) -> Option<String> {
    let names_in = |states: &[RotationState]| {
        let names = nodes.iter().filter(|node| states.contains(&node.state));
        names.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let silent = names_in(&[RotationState::Silent]);
    let locked_out = names_in(&[RotationState::Waiting]);
    let mut parts = Vec::new();
    if !locked_out.is_empty() {
        parts.push(format!("locked out, because they still needed the former CA: {locked_out}"));
    }
    if !silent.is_empty() {
        parts.push(format!("locked out, unless they were on during the rotation: {silent}"));
    }
    (!parts.is_empty()).then(|| format!("{}; {REJOIN_ADVICE}", parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_can_only_be_finished_when_all_nodes_are_ready() {
        let node = |name: &str, state| NodeRotation {
            name: name.to_owned(),
            role: NodeRole::Worker,
            state,
            is_voter: false,
        };
        let ready = RotationState::Ready;
        let silent = RotationState::Silent;
        let waiting = RotationState::Waiting;
        assert!(check_rotation_finished(&[node("a", ready), node("b", ready)]).is_ok());
        for (state, expected) in [(silent, "b does not answer"), (waiting, "b has no certificate")]
        {
            let error =
                check_rotation_finished(&[node("a", ready), node("b", state)]).unwrap_err().message;
            assert!(error.contains(expected) && error.contains("--force"), "{error}");
            assert!(!error.contains("a needs"), "{error}");
        }
        assert_eq!(forced_finish_warning(&[node("a", ready)]), None);
        let all = [node("a", ready), node("b", silent), node("c", waiting), node("d", waiting)];
        let message = forced_finish_warning(&all).unwrap();
        assert!(message.contains("CA: c, d;") && message.contains("rotation: b;"), "{message}");
    }

    #[test]
    fn a_forced_finish_must_leave_a_quorum() {
        let check = |states: &[RotationState]| {
            let voter = |state: &RotationState| NodeRotation {
                name: "m".to_owned(),
                role: NodeRole::Manager,
                state: *state,
                is_voter: true,
            };
            check_quorum_is_ready(&states.iter().map(voter).collect::<Vec<_>>())
        };
        let [ready, waiting, silent] =
            [RotationState::Ready, RotationState::Waiting, RotationState::Silent];
        assert!(check(&[ready, ready, waiting]).is_ok() && check(&[ready, silent]).is_ok());
        for states in [&[ready, waiting][..], &[ready, waiting, silent]] {
            assert!(check(states).unwrap_err().message.contains("quorum"), "{states:?}");
        }
    }
}
