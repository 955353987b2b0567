//! Rotation of the cluster's certificate authority. The new CA signs everything from the start. Its
//! own certificate is also signed by the former CA, for nodes that do not know the new one yet. The
//! former CA stays accepted until an administrator ends the rotation.

use std::sync::Arc;

use pontoon_store::Read;
use serde::{Deserialize, Serialize};

use super::{CLUSTER_KEY, ClusterRecord, ClusterRecords, FormerCa, TokenRequest, encode};
use crate::admins::Revocation;
use crate::gossip_keys::GossipKey;
use crate::identity::NodeRole;
use crate::rpc::RpcError;

/// The CAs that all nodes trust.
#[derive(Clone, Serialize, Deserialize)]
pub struct CaBundle {
    /// The revision of the cluster's record that lists them.
    pub revision: u64,
    /// Their certificates (PEM), the current one first.
    pub certificates: Arc<str>,
}

impl ClusterRecord {
    /// The certificates (PEM) of the accepted CAs, the current one first.
    #[must_use]
    pub fn ca_bundle(&self) -> String {
        let former = self.former_ca.as_ref();
        let former = former.map_or("", |former| &former.ca.certificate_pem);
        format!("{}{former}", self.ca.certificate_pem)
    }

    /// # Errors
    /// When a rotation of the CA is in progress.
    pub fn check_no_rotation(&self) -> Result<(), RpcError> {
        if self.former_ca.is_some() {
            return Err(RpcError::conflict(
                "a rotation of the cluster's certificate authority is in progress already: `pontoon ca status` shows how \
                 far it is, `pontoon ca rotate --finish` ends it",
            ));
        }
        Ok(())
    }

    /// Starts the rotation to a new CA, with new join tokens. Earlier tokens stay valid.
    /// `admin_serials` are the serial numbers of the administrators' certificates so far.
    fn replace_ca(&mut self, admin_serials: Vec<String>, now: i64) -> Result<(), RpcError> {
        self.check_no_rotation()?;
        let successor = self.ca.successor(&self.id).map_err(|e| RpcError::internal(&e))?;
        let (new, cross_signed_pem) = successor;
        let ca = std::mem::replace(&mut self.ca, new);
        let former = FormerCa { ca, cross_signed_pem, replaced: now, admin_serials };
        self.former_ca = Some(former);
        for role in [NodeRole::Worker, NodeRole::Manager] {
            self.renew_token(role, TokenRequest::Renew, now)?;
        }
        Ok(())
    }

    /// Ends the rotation, and returns the former CA; `None` if there is no rotation. Also revokes
    /// what may have leaked with this CA's key: old join tokens and the gossip key.
    fn drop_former_ca(&mut self) -> Option<FormerCa> {
        let former = self.former_ca.take()?;
        self.token_times.forget_former();
        self.gossip_keys.rotate(GossipKey::random());
        Some(former)
    }
}

impl ClusterRecords {
    /// Starts the rotation to a new CA. The current one stays accepted.
    ///
    /// # Errors
    /// When a rotation is in progress, or the store fails.
    pub async fn replace_ca(&self, now: i64) -> Result<(), RpcError> {
        loop {
            let certificates = self.admin_certificates(Read::Linearizable).await?.list;
            let admin_serials = certificates.into_iter().map(|admin| admin.serial).collect();
            let (mut cluster, revision) = self.cluster_with_revision().await?;
            cluster.replace_ca(admin_serials, now)?;
            if self.compare_and_swap(CLUSTER_KEY.into(), revision, encode(&cluster)).await? {
                return Ok(());
            }
        }
    }

    /// Ends the rotation, if the current CA is still the one in `seen`, the record that the caller
    /// has read. Revokes the administrators' certificates of the former CA.
    ///
    /// # Errors
    /// When there is no rotation, or the store fails.
    pub async fn drop_former_ca(&self, seen: &ClusterRecord, now: i64) -> Result<(), RpcError> {
        loop {
            let (mut cluster, revision) = self.cluster_with_revision().await?;
            let is_unchanged = cluster.ca.certificate_pem == seen.ca.certificate_pem;
            let former = cluster.drop_former_ca().filter(|_| is_unchanged);
            let former = former.ok_or_else(no_rotation)?;
            if self.compare_and_swap(CLUSTER_KEY.into(), revision, encode(&cluster)).await? {
                let revocation = Revocation::Serials(&former.admin_serials);
                return self.revoke_admin_certificates(&revocation, now).await.map(drop);
            }
        }
    }

    async fn cluster_with_revision(&self) -> Result<(ClusterRecord, u64), RpcError> {
        let found = self.get::<ClusterRecord>(CLUSTER_KEY.into(), Read::Linearizable).await?;
        found.ok_or_else(|| RpcError::unavailable("the cluster is being created"))
    }
}

/// The error when no rotation of the CA is in progress.
#[must_use]
pub fn no_rotation() -> RpcError {
    RpcError::conflict(
        "no rotation of the cluster's certificate authority is in progress; `pontoon ca rotate` starts one",
    )
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::identity::certificate::{certificates, split_pem};
    use crate::membership::sole_manager_membership;
    use crate::records::tokens::tests::cluster;
    use crate::records::{TokenTimes, decode};
    use crate::testing::node_record;
    use crate::tls::Tls;

    const NOW: i64 = 1_800_000_000;

    #[test]
    fn both_cas_are_accepted_during_a_rotation() {
        let mut cluster = cluster(TokenTimes::new(NOW));
        assert!(cluster.drop_former_ca().is_none(), "there is no rotation yet");
        let (old_ca, old_token) = (cluster.ca_bundle(), cluster.worker_token.clone());
        let admin_serials = vec!["1".to_owned()];

        // The rotation starts.
        cluster.replace_ca(admin_serials.clone(), NOW).unwrap();
        let new_ca = cluster.ca.certificate_pem.clone();
        assert_eq!(split_pem(&new_ca).count(), 1);
        assert_eq!(cluster.ca_bundle(), format!("{new_ca}{old_ca}"));
        assert!(cluster.replace_ca(Vec::new(), NOW).is_err(), "one rotation at a time");
        let mut cluster: ClusterRecord = decode(&encode(&cluster)).unwrap();
        let new_token = cluster.worker_token.clone();
        assert!(new_token.matches_ca(&certificates(&new_ca).unwrap()[0]));
        for token in [&new_token, &old_token] {
            assert_eq!(cluster.role_of(token, NOW), Some(NodeRole::Worker));
        }

        // The rotation ends.
        let former = cluster.drop_former_ca().unwrap();
        assert_eq!(former.ca.certificate_pem, old_ca);
        assert_eq!(former.admin_serials, admin_serials);
        assert_eq!(cluster.ca_bundle(), new_ca);
        assert_eq!(cluster.role_of(&new_token, NOW), Some(NodeRole::Worker));
        assert_eq!(cluster.role_of(&old_token, NOW), None);
        assert!(cluster.gossip_keys.step_duration().is_some(), "the gossip key is rotated");
    }

    #[test]
    fn a_manager_restored_during_a_rotation_is_accepted_by_all_nodes() {
        let mut cluster = cluster(TokenTimes::new(NOW));
        let manager = node_record("a", NodeRole::Manager);
        let before_rotation = sole_manager_membership(&cluster, &manager).unwrap();
        cluster.replace_ca(Vec::new(), NOW).unwrap();
        let restored =
            sole_manager_membership(&cluster, &before_rotation.record()).unwrap().credentials;
        assert!(restored.is_signed_by_current_ca());
        assert_eq!(restored.ca_pem, cluster.ca_bundle());
        // A node that trusts only the former CA needs the new CA's certificate, as the former CA
        // has signed it.
        let chain = restored.chain().unwrap();
        let (leaf, cross_signed) = (&chain[0], &chain[1..]);
        let old_verifier = Tls::new(before_rotation.credentials).unwrap().verifier();
        let now = UnixTime::now();
        assert!(old_verifier.verify_client_cert(leaf, cross_signed, now).is_ok());
        assert!(old_verifier.verify_client_cert(leaf, &[], now).is_err());
    }
}
