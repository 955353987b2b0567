//! The Lease service.

use futures::StreamExt;
use futures::stream::unfold;
use pontoon_grpc::{GrpcCall, GrpcStatus, HttpResponse, decode, frame, stream_response, unary};
use pontoon_store::WriteError;

use crate::audit::EtcdAuditEntry;
use crate::keyspace::{is_internal_key, is_user_key};
use crate::proto::{
    EmptyMessage, HeaderResponse, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::server::{EtcdServer, method_name, unknown_method};
use crate::status::{IntoStatus, PERMISSION_DENIED};

/// The minimum TTL of a lease in seconds, as in etcd. A lease must outlive the election of a new
/// leader.
const TTL_MIN: i64 = 2;

impl EtcdServer {
    pub(crate) async fn lease(self, call: GrpcCall, entry: &mut EtcdAuditEntry) -> HttpResponse {
        entry.is_routine = true;
        match method_name(&call) {
            "LeaseGrant" => unary(call, |request| self.grant(request)).await,
            "LeaseRevoke" => unary(call, |request| self.revoke(request, entry)).await,
            "LeaseKeepAlive" => self.keep_alive(call),
            "LeaseTimeToLive" => unary(call, |request| self.time_to_live(request)).await,
            "LeaseLeases" => unary(call, |_: EmptyMessage| self.leases()).await,
            _ => unknown_method(call.uri().path()),
        }
    }

    async fn grant(&self, request: LeaseGrantRequest) -> Result<LeaseResponse, GrpcStatus> {
        // 0 means that the store chooses the ID.
        let id = (request.id != 0).then_some(request.id);
        let lease = self
            .inner
            .store
            .lease_grant(request.ttl.max(TTL_MIN), id)
            .await
            .map_err(IntoStatus::into_status)?;
        Ok(LeaseResponse { header: self.current_header(), id: lease.id, ttl: lease.ttl })
    }

    async fn revoke(
        &self,
        request: LeaseId,
        entry: &mut EtcdAuditEntry,
    ) -> Result<HeaderResponse, GrpcStatus> {
        let store = &self.inner.store;
        // Revoking a lease deletes its keys.
        let keys = store.lease_status(request.id).await.map_err(IntoStatus::into_status)?.keys;
        if keys.iter().any(|key| is_internal_key(key)) {
            return Err(PERMISSION_DENIED);
        }
        entry.is_routine = keys.iter().all(|key| is_user_key(key));
        store.lease_revoke(request.id).await.map_err(IntoStatus::into_status)?;
        Ok(HeaderResponse { header: self.current_header() })
    }

    /// Responds to the keepalive requests of a stream, one after the other.
    fn keep_alive(self, call: GrpcCall) -> HttpResponse {
        let messages = call.into_messages();
        let responses = unfold(Some((self, messages)), |state| async {
            let (server, mut messages) = state?;
            let next_response = async {
                let Some(message) = messages.next().await? else { return Ok(None) };
                Ok(Some(frame(&server.renew(decode(message)?).await?)))
            };
            match next_response.await {
                Ok(None) => None,
                Ok(Some(response)) => Some((Ok(response), Some((server, messages)))),
                Err(status) => Some((Err(status), None)),
            }
        });
        stream_response(responses.boxed())
    }

    /// Renews one lease. The response has a TTL of 0 if the lease does not exist, as in etcd.
    async fn renew(&self, request: LeaseId) -> Result<LeaseResponse, GrpcStatus> {
        let ttl = match self.inner.store.lease_keepalive(request.id).await {
            Ok(ttl) => ttl,
            Err(WriteError::LeaseNotFound { .. }) => 0,
            Err(error) => return Err(error.into_status()),
        };
        Ok(LeaseResponse { header: self.current_header(), id: request.id, ttl })
    }

    async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, GrpcStatus> {
        let header = self.current_header();
        let id = request.id;
        match self.inner.store.lease_status(id).await {
            Ok(status) => {
                let mut keys = if request.keys { status.keys } else { Vec::new() };
                keys.retain(|key| !is_internal_key(key));
                let (ttl, granted_ttl) = (status.remaining, status.lease.ttl);
                Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
            }
            Err(WriteError::LeaseNotFound { .. }) => Ok(LeaseTimeToLiveResponse {
                header,
                id,
                ttl: -1,
                ..LeaseTimeToLiveResponse::default()
            }),
            Err(error) => Err(error.into_status()),
        }
    }

    async fn leases(&self) -> Result<LeaseLeasesResponse, GrpcStatus> {
        let leases = self.inner.store.leases();
        let leases = leases.into_iter().map(|lease| LeaseId { id: lease.id }).collect();
        Ok(LeaseLeasesResponse { header: self.current_header(), leases })
    }
}
