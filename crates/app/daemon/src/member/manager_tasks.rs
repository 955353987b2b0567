//! What a manager does once its member runs: it joins the raft group, and keeps the administrator's
//! kubeconfig and its own server certificates up to date.

use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_api_kube::kubeconfig;
use pontoon_backoff::Schedule;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::{CertificateRequest, NodeCredentials, split_pem};
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::signing::sign_by;
use pontoon_cluster::tls::FormerCertificate;
use pontoon_store::{Read, StoreRole};

use super::ClusterMember;
use super::manager::Manager;
use crate::command::MemberCommand;

/// First and longest backoff before a manager asks again to become a voter.
const JOIN_BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(5));

impl Manager {
    /// Asks the managers to add this manager to the raft group, until it is a voter. A manager
    /// whose record says `learner` stays a learner until the record changes.
    pub(super) async fn become_raft_member(self, member: ClusterMember) {
        let id = member.membership().raft_id;
        let stop = member.inner.stop.clone();
        let mut node_records = self.assignment_source.node_records.clone();
        let mut backoff = JOIN_BACKOFF.start();
        while !self.has_role(id, StoreRole::Voter) {
            let is_recorded_as_learner =
                node_records.borrow_and_update().iter().any(|r| r.raft_id == id && r.learner);
            if is_recorded_as_learner && self.has_role(id, StoreRole::Learner) {
                self.finish_join(&member).await;
                tokio::select! {
                    changed = node_records.changed() => if changed.is_err() { return },
                    () = stop.cancelled() => return,
                }
                continue;
            }
            let request = async {
                if let Err(error) = self.request_membership(&member.inner.client).await {
                    tracing::debug!(error = error.message, "failed to become a voter");
                    if error.is_removed() {
                        member.handle_removal();
                    }
                    if error.status == StatusCode::FORBIDDEN.as_u16() {
                        // The node was demoted, left the raft group and stopped before it became a
                        // worker. Its own copy of the state never shows that: it gets no updates.
                        member
                            .inner
                            .commands
                            .try_send(MemberCommand::ChangeRole(NodeRole::Worker))
                            .ok();
                    }
                }
                tokio::time::sleep(backoff.next_delay()).await;
            };
            tokio::select! {
                () = request => {}
                () = stop.cancelled() => return,
            }
        }
        self.finish_join(&member).await;
    }

    /// Asks another manager to add this manager to the raft group. Gets the keys that encrypt
    /// Secrets first, since this may become the last manager.
    async fn request_membership(&self, client: &ManagerClient) -> Result<(), RpcError> {
        self.secrets_keys.fetch(client).await?;
        client.call(Method::POST, "/v1/member", &()).await
    }

    /// The last steps once this manager is a raft voter or learner: it is a full member when its
    /// watch cache has all objects.
    async fn finish_join(&self, member: &ClusterMember) {
        tokio::select! {
            () = self.view.wait_until_synced() => member.mark_joined(),
            () = member.inner.stop.cancelled() => return,
        }
        self.refresh_kubeconfig(member).await;
    }

    /// Writes the administrator's kubeconfig if it is missing, or its certificate is expiring or
    /// revoked.
    pub(crate) async fn refresh_kubeconfig(&self, member: &ClusterMember) {
        if let Err(error) = self.write_kubeconfig(member).await {
            tracing::warn!(error = error.message, "failed to write the administrator's kubeconfig");
        }
    }

    /// Whether the administrator's kubeconfig is missing, or its certificate is due for renewal.
    pub(super) async fn is_kubeconfig_due(member: &ClusterMember, now: i64) -> bool {
        let path = member.inner.config.kubeconfig();
        let existing = tokio::fs::read_to_string(&path).await.unwrap_or_default();
        kubeconfig::certificate(&existing, &member.membership().node, now).is_none()
    }

    /// Whether the manager with this raft id is in the raft group with this role.
    fn has_role(&self, id: u64, role: StoreRole) -> bool {
        self.store.members().iter().any(|m| m.member.id == id && m.role == role)
    }

    /// See [`Self::refresh_kubeconfig`].
    async fn write_kubeconfig(&self, member: &ClusterMember) -> Result<(), RpcError> {
        let _lock = self.admins().lock_kubeconfig().await;
        let (path, node) = (member.inner.config.kubeconfig(), member.membership().node);
        let existing = tokio::fs::read_to_string(&path).await.unwrap_or_default();
        let now = jiff::Timestamp::now().as_second();
        let recorded = self.records.admin_certificates(Read::Linearizable).await?;
        let cluster = self.records.cluster().await?;
        let usable = kubeconfig::certificate(&existing, &node, now)
            .filter(|_| kubeconfig::trusts_current_ca(&existing, &cluster))
            .filter(|certificate| recorded.accepts(&certificate.serial));
        if let Some(usable) = usable {
            // The list lacks it if the list was full, or comes from an older snapshot.
            let is_recorded = recorded.list.iter().any(|known| known.serial == usable.serial);
            return match is_recorded {
                true => Ok(()),
                false => self.records.add_admin_certificate(&usable, now).await,
            };
        }
        let new = kubeconfig::create(&cluster, member.membership().addresses().public)?;
        let certificate = kubeconfig::certificate(&new, &node, now);
        let certificate = certificate.ok_or_else(|| {
            RpcError::unavailable("a new certificate has already expired: is the clock right?")
        })?;
        self.records.add_admin_certificate(&certificate, now).await?;
        pontoon_files::write_private(&path, new.as_bytes())
            .map_err(|e| RpcError::unavailable(format!("write {}: {e}", path.display())))
    }

    /// Gives this manager a second server certificate during a CA rotation, and removes it
    /// afterwards. The manager's own certificate is from the new CA by then, but API clients with
    /// an older kubeconfig trust only the former CA. They get the second certificate, which the
    /// former CA has signed. Clients with a newer kubeconfig send the new CA's server name (SNI),
    /// and get the manager's own certificate.
    ///
    /// # Errors
    /// When this manager has no copy of the cluster's record yet, or no certificate can be created.
    pub(super) async fn update_former_certificate(
        &self,
        member: &ClusterMember,
    ) -> Result<(), RpcError> {
        let tls = &member.inner.tls;
        // During a rotation, nodes trust both CAs.
        let is_rotation = split_pem(&tls.credentials().ca_pem).count() > 1;
        if !is_rotation {
            return tls.set_former_certificate(None).map_err(|e| RpcError::internal(&e));
        }
        let cluster = self.records.local_cluster().await?;
        let former = cluster.former_ca.as_ref();
        let former =
            former.ok_or_else(|| RpcError::unavailable("this manager lags behind the leader"))?;
        let request = CertificateRequest::create().map_err(|e| RpcError::internal(&e))?;
        let (node, request_pem) = (member.membership().record(), &request.request_pem);
        let credentials = NodeCredentials {
            certificate_pem: sign_by(&former.ca, &cluster, &node, request_pem)?,
            key_pem: request.key_pem,
            // Not needed to present a server certificate.
            ca_pem: String::new(),
        };
        let current_ca_name = cluster.ca.server_name.clone().unwrap_or_default();
        let second_certificate = FormerCertificate::new(&credentials, current_ca_name)
            .map_err(|e| RpcError::internal(&e))?;
        tls.set_former_certificate(Some(second_certificate)).map_err(|e| RpcError::internal(&e))
    }
}
