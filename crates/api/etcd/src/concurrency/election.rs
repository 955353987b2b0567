//! The Election service.

mod observer;

use std::borrow::Cow;

use pontoon_grpc::{
    Code, GrpcCall, GrpcStatus, HttpResponse, decode, error_response, stream_response, unary,
};
use pontoon_store::{Put, Range, Read, Txn};

use super::waiter::{LockWaiter, created_at, delete_if_created_at};
use super::{LockQueue, to_unknown_code};
use crate::keyspace::is_internal_key;
use crate::kv::{copy_bytes, key_value};
use crate::limits::REQUEST_MAX;
use crate::proto::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse,
    ProclaimRequest, ResignRequest,
};
use crate::server::{EtcdServer, method_name, to_i64, to_revision, unknown_method};
use crate::status::{IntoStatus, PERMISSION_DENIED, TOO_LARGE};
use observer::Observer;

impl EtcdServer {
    pub(crate) async fn election_service(self, call: GrpcCall) -> HttpResponse {
        match method_name(&call) {
            "Campaign" => {
                unary(call, |request| async {
                    self.campaign(request).await.map_err(to_unknown_code)
                })
                .await
            }
            "Proclaim" => {
                unary(call, |request| async {
                    self.proclaim(request).await.map_err(to_unknown_code)
                })
                .await
            }
            "Leader" => unary(call, |request| self.leader(request)).await,
            "Observe" => self.observe(call).await,
            "Resign" => unary(call, |request| self.resign(request)).await,
            _ => unknown_method(call.uri().path()),
        }
    }

    async fn campaign(&self, request: CampaignRequest) -> Result<CampaignResponse, GrpcStatus> {
        let queue = LockQueue::new(self, &request.name)?;
        let waiter =
            LockWaiter::enter(queue, request.lease, Some(copy_bytes(&request.value))).await?;
        let header = self.header(waiter.wait_for_turn().await?);
        let (name, key, lease) = (request.name, waiter.key.clone(), waiter.lease);
        let leader = Some(LeaderKey { name, key, rev: to_i64(waiter.create_revision), lease });
        waiter.keep_key();
        Ok(CampaignResponse { header, leader })
    }

    async fn proclaim(&self, request: ProclaimRequest) -> Result<HeaderResponse, GrpcStatus> {
        let LeaderKey { key, rev, lease, .. } = validate_leader_key(request.leader)?;
        if key.len() + request.value.len() > REQUEST_MAX {
            return Err(TOO_LARGE);
        }
        // A create revision of 0 would mean that the key does not exist, and the put would create
        // it.
        if rev <= 0 {
            return Err(NOT_ELECTED);
        }
        let put = Put::new(copy_bytes(&key), copy_bytes(&request.value)).lease(lease);
        // Without a lease in the request, the key keeps its own: otherwise it would outlive the
        // leader.
        let put = Put { ignore_lease: lease == 0, ..put };
        let txn = Txn::new().when(created_at(copy_bytes(&key), to_revision(rev))).then(put);
        let response = self.inner.store.txn(txn).await.map_err(IntoStatus::into_status)?;
        if !response.succeeded {
            return Err(NOT_ELECTED);
        }
        Ok(HeaderResponse { header: self.header(response.revision) })
    }

    async fn resign(&self, request: ResignRequest) -> Result<HeaderResponse, GrpcStatus> {
        let LeaderKey { key, rev, .. } = validate_leader_key(request.leader)?;
        let txn = delete_if_created_at(copy_bytes(&key), to_revision(rev));
        let response = self.inner.store.txn(txn).await.map_err(IntoStatus::into_status)?;
        Ok(HeaderResponse { header: self.header(response.revision) })
    }

    async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse, GrpcStatus> {
        let queue = LockQueue::new(self, &request.name)?;
        let (_revision, leader) = self.current_leader(&queue).await?;
        leader.ok_or(GrpcStatus::new(Code::Unknown, "election: no leader"))
    }

    /// The revision of the read, and the elected leader, if any.
    async fn current_leader(
        &self,
        queue: &LockQueue,
    ) -> Result<(u64, Option<LeaderResponse>), GrpcStatus> {
        loop {
            let state = queue.read().await?;
            let Some(owner) = state.owner() else { return Ok((state.revision, None)) };
            // The queue was read without values. This second read is newer, so the leader may have
            // changed in between.
            let range = Range::key(owner.key.clone());
            let response =
                queue.store.range(range, Read::Local).await.map_err(IntoStatus::into_status)?;
            let kv = response.kvs.first();
            if let Some(kv) = kv.filter(|kv| kv.create_revision == owner.create_revision) {
                let (header, kv) = (self.header(response.revision), Some(key_value(kv)));
                return Ok((response.revision, Some(LeaderResponse { header, kv })));
            }
        }
    }

    async fn observe(self, call: GrpcCall) -> HttpResponse {
        let mut messages = call.into_messages();
        let request = match messages.next().await {
            Ok(message) => decode::<LeaderRequest>(message.unwrap_or_default()),
            Err(status) => Err(status),
        };
        let queue = request.and_then(|request| LockQueue::new(&self, &request.name));
        match queue {
            Ok(queue) => stream_response(Observer::new(self, queue).stream()),
            Err(status) => error_response(&status),
        }
    }
}

const NOT_ELECTED: GrpcStatus =
    GrpcStatus { code: Code::Unknown, message: Cow::Borrowed("election: not leader") };

/// Checks the leader key of a request, with which the client claims to be the leader.
fn validate_leader_key(leader: Option<LeaderKey>) -> Result<LeaderKey, GrpcStatus> {
    let leader = leader.filter(|leader| !leader.key.is_empty());
    let leader = leader.ok_or(GrpcStatus::new(
        Code::InvalidArgument,
        "the leader key is missing; send the one in the response to Campaign",
    ))?;
    if is_internal_key(&leader.key) { Err(PERMISSION_DENIED) } else { Ok(leader) }
}
