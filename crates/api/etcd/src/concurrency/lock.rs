//! The Lock service.

use pontoon_grpc::{GrpcCall, GrpcStatus, HttpResponse, unary};
use pontoon_store::DeleteRange;

use super::waiter::LockWaiter;
use super::{LockQueue, to_unknown_code};
use crate::audit::EtcdAuditEntry;
use crate::keyspace::is_internal_key;
use crate::kv::copy_bytes;
use crate::proto::{HeaderResponse, LockRequest, LockResponse, UnlockRequest};
use crate::server::{EtcdServer, method_name, unknown_method};
use crate::status::{EMPTY_KEY, IntoStatus, PERMISSION_DENIED};

impl EtcdServer {
    pub(crate) async fn lock_service(
        self,
        call: GrpcCall,
        entry: &mut EtcdAuditEntry,
    ) -> HttpResponse {
        match method_name(&call) {
            "Lock" => {
                let serve = |request: LockRequest| {
                    entry.note_write(&request.name);
                    async { self.lock(request).await.map_err(to_unknown_code) }
                };
                unary(call, serve).await
            }
            "Unlock" => {
                let serve = |request: UnlockRequest| {
                    entry.note_write(&request.key);
                    async { self.unlock(request).await.map_err(to_unknown_code) }
                };
                unary(call, serve).await
            }
            _ => unknown_method(call.uri().path()),
        }
    }

    async fn lock(&self, request: LockRequest) -> Result<LockResponse, GrpcStatus> {
        let queue = LockQueue::new(self, &request.name)?;
        let no_value = None;
        let waiter = LockWaiter::enter(queue, request.lease, no_value).await?;
        let header = self.header(waiter.wait_for_turn().await?);
        let key = waiter.key.clone();
        waiter.keep_key();
        Ok(LockResponse { header, key })
    }

    async fn unlock(&self, request: UnlockRequest) -> Result<HeaderResponse, GrpcStatus> {
        if request.key.is_empty() {
            return Err(EMPTY_KEY);
        }
        if is_internal_key(&request.key) {
            return Err(PERMISSION_DENIED);
        }
        let delete = DeleteRange::key(copy_bytes(&request.key));
        let response = self
            .inner
            .store
            .txn(pontoon_store::Txn::new().then(delete))
            .await
            .map_err(IntoStatus::into_status)?;
        Ok(HeaderResponse { header: self.header(response.revision) })
    }
}
