//! The Cluster service (`etcdctl member`): the managers of the cluster are the etcd members.

use futures::future::BoxFuture;
use pontoon_grpc::{Code, GrpcCall, GrpcStatus, HttpResponse, unary};
use pontoon_store::{Range, Read, StoreRole};

use crate::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberIdRequest, MemberListRequest,
    MemberUpdateRequest, MembersResponse,
};
use crate::server::{EtcdServer, method_name, unknown_method};
use crate::status::{
    IntoStatus, LEARNER_NOT_READY, MEMBER_EXISTS, MEMBER_NOT_FOUND, MEMBER_URLS, NO_LEADER,
    NOT_LEARNER, TOO_FEW_STARTED,
};

/// A manager, as an etcd member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The raft ID.
    pub id: u64,
    /// The node's name.
    pub name: String,
    /// The URLs for other managers.
    pub peer_urls: Vec<String>,
    /// The URLs for etcd clients; empty if this manager does not serve the etcd API.
    pub client_urls: Vec<String>,
    /// Whether it is a raft learner, which has no vote.
    pub is_learner: bool,
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    /// There is no member with this ID.
    #[error("member not found")]
    NotFound,
    /// A member already has this address.
    #[error("a member already has this address")]
    Exists,
    /// A peer URL is invalid.
    #[error("invalid peer URLs")]
    BadUrls,
    /// The change would cost the cluster its quorum.
    #[error("the remaining members that are up would not be a quorum")]
    NoQuorum,
    /// The member to promote is a voter already.
    #[error("the member is not a learner")]
    NotLearner,
    /// The learner lags too far behind the leader to be promoted.
    #[error("the learner lags too far behind")]
    NotReady,
    /// The cluster has no leader.
    #[error("no leader")]
    NoLeader,
    /// An error that etcd does not have.
    #[error("{0}")]
    Refused(String),
}

/// Lists and changes the members of the cluster for the Cluster service.
pub trait ClusterMembers: Send + Sync + 'static {
    /// All members, from this member's local state.
    fn list(&self) -> BoxFuture<'_, Result<Vec<MemberInfo>, MembersError>>;

    /// Makes the node at one of these URLs a member: a learner if `as_learner`, or else a voter.
    fn add<'a>(
        &'a self,
        peer_urls: &'a [String],
        as_learner: bool,
    ) -> BoxFuture<'a, Result<MemberInfo, MembersError>>;

    /// Makes a learner a voter.
    fn promote(&self, id: u64) -> BoxFuture<'_, Result<(), MembersError>>;

    /// Changes the peer URLs of a member.
    fn update<'a>(
        &'a self,
        id: u64,
        peer_urls: &'a [String],
    ) -> BoxFuture<'a, Result<(), MembersError>>;

    /// Removes a member.
    fn remove(&self, id: u64) -> BoxFuture<'_, Result<(), MembersError>>;
}

impl From<MembersError> for GrpcStatus {
    fn from(error: MembersError) -> GrpcStatus {
        match error {
            MembersError::NotFound => MEMBER_NOT_FOUND,
            MembersError::Exists => MEMBER_EXISTS,
            MembersError::BadUrls => MEMBER_URLS,
            MembersError::NoQuorum => TOO_FEW_STARTED,
            MembersError::NotLearner => NOT_LEARNER,
            MembersError::NotReady => LEARNER_NOT_READY,
            MembersError::NoLeader => NO_LEADER,
            MembersError::Refused(message) => GrpcStatus::new(Code::FailedPrecondition, message),
        }
    }
}

impl EtcdServer {
    pub(crate) async fn cluster(self, call: GrpcCall) -> HttpResponse {
        match method_name(&call) {
            "MemberList" => unary(call, |request| self.list(request)).await,
            "MemberAdd" => unary(call, |request| self.add(request)).await,
            "MemberPromote" => unary(call, |request| self.promote(request)).await,
            "MemberUpdate" => unary(call, |request| self.update(request)).await,
            "MemberRemove" => unary(call, |request| self.remove(request)).await,
            _ => unknown_method(call.uri().path()),
        }
    }

    /// Whether this member is a raft learner.
    pub(crate) fn is_learner(&self) -> bool {
        let members = self.inner.store.members();
        members.iter().any(|m| m.member.id == self.inner.member_id && m.role == StoreRole::Learner)
    }

    async fn list(&self, request: MemberListRequest) -> Result<MembersResponse, GrpcStatus> {
        if request.linearizable {
            // After a linearizable read, all earlier membership changes are applied here.
            let any_key = Range { count_only: true, ..Range::key(&b"\0"[..]) };
            self.inner
                .store
                .range(any_key, Read::Linearizable)
                .await
                .map_err(IntoStatus::into_status)?;
        }
        self.members().await
    }

    async fn add(&self, request: MemberAddRequest) -> Result<MemberAddResponse, GrpcStatus> {
        let member = self.inner.members.add(&request.peer_urls, request.is_learner).await?;
        let MembersResponse { header, members } = self.members().await?;
        Ok(MemberAddResponse { header, member: Some(member.into()), members })
    }

    async fn promote(&self, request: MemberIdRequest) -> Result<MembersResponse, GrpcStatus> {
        self.inner.members.promote(request.id).await?;
        self.members().await
    }

    async fn update(&self, request: MemberUpdateRequest) -> Result<MembersResponse, GrpcStatus> {
        self.inner.members.update(request.id, &request.peer_urls).await?;
        self.members().await
    }

    async fn remove(&self, request: MemberIdRequest) -> Result<MembersResponse, GrpcStatus> {
        self.inner.members.remove(request.id).await?;
        self.members().await
    }

    async fn members(&self) -> Result<MembersResponse, GrpcStatus> {
        let members = self.inner.members.list().await?;
        let members = members.into_iter().map(Member::from).collect();
        Ok(MembersResponse { header: self.current_header(), members })
    }
}

impl From<MemberInfo> for Member {
    fn from(member: MemberInfo) -> Member {
        let MemberInfo { id, name, peer_urls, client_urls, is_learner } = member;
        Member { id, name, peer_urls, client_urls, is_learner }
    }
}
