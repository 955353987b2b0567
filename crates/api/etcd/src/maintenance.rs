//! The Maintenance service: the status of this member, alarms, hashes, snapshots, and the transfer
//! of leadership.

mod snapshot;

use pontoon_grpc::{Code, GrpcCall, GrpcStatus, HttpResponse, error_response, unary};
use pontoon_store::{MemberStatus, StoreRole};

use crate::proto::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, EmptyMessage, HashKvRequest,
    HashKvResponse, HashResponse, HeaderResponse, MoveLeaderRequest, StatusResponse,
};
use crate::server::{ClientAccess, EtcdServer, method_name, to_i64, to_revision, unknown_method};
use crate::status::{BAD_TRANSFEREE, IntoStatus, NOT_LEADER};

/// The version of etcd's API. Clients use it to choose which features to use.
pub(crate) const VERSION: &str = "3.5.21";

/// Whether the alarm NOSPACE is active: this member's disk is full, or the store has reached its
/// quota.
pub(crate) fn has_no_space(status: &pontoon_store::StoreStatus) -> bool {
    status.writes_refused || status.is_over_quota()
}

impl EtcdServer {
    pub(crate) async fn maintenance(self, call: GrpcCall, access: ClientAccess) -> HttpResponse {
        match method_name(&call) {
            "Status" => unary(call, |_: EmptyMessage| self.status()).await,
            "Alarm" => unary(call, |request| self.alarm(request)).await,
            "Defragment" => unary(call, |_: EmptyMessage| self.defragment()).await,
            "MoveLeader" => unary(call, |request| self.move_leader(request)).await,
            "Hash" => unary(call, |_: EmptyMessage| self.hash()).await,
            "HashKV" => unary(call, |request| self.hash_kv(request)).await,
            "Snapshot" if access == ClientAccess::Admin => self.snapshot().await,
            // A snapshot contains the private key of the cluster's CA.
            "Snapshot" => error_response(&GrpcStatus::new(
                Code::PermissionDenied,
                "etcdserver: permission denied: a snapshot holds the key of the cluster's CA, so it is served with TLS alone \
                 (--etcd-listen without --etcd-insecure); `pontoon store snapshot save` on a manager takes one as well",
            )),
            "Downgrade" => error_response(&GrpcStatus::new(
                Code::Unimplemented,
                "downgrades are not supported",
            )),
            _ => unknown_method(call.uri().path()),
        }
    }

    async fn status(&self) -> Result<StatusResponse, GrpcStatus> {
        let status = self.inner.store.status();
        let disk_bytes = self.inner.store.disk_bytes().await.map_err(|error| {
            GrpcStatus::new(
                Code::Unavailable,
                format!("get the size of the store's files: {error}"),
            )
        })?;
        let has_no_space = has_no_space(&status);
        let mut errors: Vec<String> = status.failed.into_iter().collect();
        if status.leadership.leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        if has_no_space {
            errors.push(format!("memberID:{} alarm:NOSPACE ", self.inner.member_id));
        }
        Ok(StatusResponse {
            header: self.header(status.revision),
            version: VERSION.to_owned(),
            db_size: to_i64(disk_bytes),
            leader: status.leadership.leader.unwrap_or(0),
            raft_index: status.last_index,
            raft_term: status.leadership.term,
            raft_applied_index: status.applied_index,
            errors,
            db_size_in_use: to_i64(status.keys_bytes),
            is_learner: self.is_learner(),
        })
    }

    /// The only alarm is NOSPACE. See [`has_no_space`].
    async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, GrpcStatus> {
        let header = self.current_header();
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {}
            // Nothing to do: NOSPACE ends by itself, and there are no other alarms.
            Ok(AlarmAction::Deactivate) => {
                return Ok(AlarmResponse { header, alarms: Vec::new() });
            }
            Ok(AlarmAction::Activate) | Err(_) => {
                return Err(GrpcStatus::new(
                    Code::Unimplemented,
                    "alarms cannot be activated by clients; NOSPACE is active while the disk or the store is full",
                ));
            }
        }
        let no_space =
            AlarmMember { member_id: self.inner.member_id, alarm: AlarmType::NoSpace.into() };
        // In a request, `None` means all types.
        let is_requested = [AlarmType::None, AlarmType::NoSpace]
            .iter()
            .any(|alarm| i32::from(*alarm) == request.alarm);
        let is_active = has_no_space(&self.inner.store.status());
        let alarms = if is_requested && is_active { vec![no_space] } else { vec![] };
        Ok(AlarmResponse { header, alarms })
    }

    /// Does nothing: the store does not fragment.
    async fn defragment(&self) -> Result<HeaderResponse, GrpcStatus> {
        Ok(HeaderResponse { header: self.current_header() })
    }

    async fn hash(&self) -> Result<HashResponse, GrpcStatus> {
        let newest_revision = 0;
        let hash = self.inner.store.hash(newest_revision).await.map_err(IntoStatus::into_status)?;
        Ok(HashResponse { header: self.header(hash.revision), hash: hash.hash })
    }

    async fn hash_kv(&self, request: HashKvRequest) -> Result<HashKvResponse, GrpcStatus> {
        let hash = self
            .inner
            .store
            .hash(to_revision(request.revision))
            .await
            .map_err(IntoStatus::into_status)?;
        Ok(HashKvResponse {
            header: self.current_header(),
            hash: hash.hash,
            // etcd returns -1 before the first compaction.
            compact_revision: if hash.compact_revision == 0 {
                -1
            } else {
                to_i64(hash.compact_revision)
            },
            hash_revision: to_i64(hash.revision),
        })
    }

    async fn move_leader(&self, request: MoveLeaderRequest) -> Result<HeaderResponse, GrpcStatus> {
        let store = &self.inner.store;
        if !self.inner.leadership.borrow().is_me {
            return Err(NOT_LEADER);
        }
        let target = request.target_id;
        let is_target = |m: &MemberStatus| m.member.id == target && m.role == StoreRole::Voter;
        if !store.members().iter().any(is_target) {
            return Err(BAD_TRANSFEREE);
        }
        store.transfer_leadership(Some(target)).await.map_err(IntoStatus::into_status)?;
        Ok(HeaderResponse { header: self.current_header() })
    }
}
