//! etcd's errors: a gRPC status code, and the exact message, which clients compare.

use std::borrow::Cow;

use pontoon_grpc::{Code, GrpcStatus};
use pontoon_store::{MemberError, ReadError, SnapshotError, WriteError};

/// Defines errors with etcd's codes and messages.
macro_rules! statuses {
    ($($name:ident = $code:ident $message:literal;)*) => {$(
        pub(crate) const $name: GrpcStatus =
            GrpcStatus { code: Code::$code, message: Cow::Borrowed($message) };
    )*};
}

statuses! {
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    INVALID_SORT = InvalidArgument "etcdserver: invalid sort option";
    TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LEASE_TTL = OutOfRange "etcdserver: too large lease TTL";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    TOO_MANY_REQUESTS = ResourceExhausted "etcdserver: too many requests";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    NO_LEADER = Unavailable "etcdserver: no leader";
    NOT_LEADER = FailedPrecondition "etcdserver: not leader";
    STOPPED = Unavailable "etcdserver: server stopped";
    TIMED_OUT = Unavailable "etcdserver: request timed out";
    UNHEALTHY = Unavailable "etcdserver: unhealthy cluster";
    BAD_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    MEMBER_EXISTS = FailedPrecondition "etcdserver: Peer URLs already exists";
    MEMBER_URLS = InvalidArgument "etcdserver: given member URLs are invalid";
    TOO_FEW_STARTED = FailedPrecondition "etcdserver: re-configuration failed due to not enough started members";
    NOT_LEARNER = FailedPrecondition "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY = FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
}

/// An error of the store, for which etcd has a status.
pub(crate) trait IntoStatus {
    fn into_status(self) -> GrpcStatus;
}

impl IntoStatus for WriteError {
    fn into_status(self) -> GrpcStatus {
        match self {
            WriteError::NoLeader { .. } | WriteError::NotInCluster => NO_LEADER,
            WriteError::Timeout { .. } | WriteError::ResponseLost => TIMED_OUT,
            WriteError::DiskFull { .. } | WriteError::QuotaExceeded { .. } => NO_SPACE,
            WriteError::TooLarge { .. } => TOO_LARGE,
            WriteError::Overloaded { .. } => TOO_MANY_REQUESTS,
            WriteError::EmptyKey => EMPTY_KEY,
            WriteError::DuplicateKey { .. } => DUPLICATE_KEY,
            WriteError::KeyNotFound { .. } => KEY_NOT_FOUND,
            WriteError::LeaseNotFound { .. } => LEASE_NOT_FOUND,
            WriteError::LeaseExists { .. } => LEASE_EXISTS,
            WriteError::LeaseTtl { .. } => LEASE_TTL,
            WriteError::Compacted { .. } => COMPACTED,
            WriteError::Future { .. } => FUTURE,
            WriteError::Stopped => STOPPED,
            // etcd has no such errors, so these messages are our own.
            WriteError::TooDeep { .. } => GrpcStatus::new(Code::InvalidArgument, self.to_string()),
            WriteError::ResponseTooLarge => {
                GrpcStatus::new(Code::ResourceExhausted, self.to_string())
            }
            WriteError::NotStaged => GrpcStatus::new(Code::Unavailable, self.to_string()),
        }
    }
}

impl IntoStatus for ReadError {
    fn into_status(self) -> GrpcStatus {
        WriteError::from(self).into_status()
    }
}

impl IntoStatus for MemberError {
    fn into_status(self) -> GrpcStatus {
        match self {
            MemberError::QuorumLost { .. } | MemberError::LastVoter { .. } => TOO_FEW_STARTED,
            MemberError::NotFound { .. } => MEMBER_NOT_FOUND,
            MemberError::Taken { .. } | MemberError::Former { .. } => MEMBER_EXISTS,
            MemberError::NotCaughtUp { .. } | MemberError::Behind { .. } => LEARNER_NOT_READY,
            MemberError::Busy => UNHEALTHY,
            MemberError::NoLeader { .. } | MemberError::NotInCluster => NO_LEADER,
            MemberError::Stopped => STOPPED,
            MemberError::InCluster | MemberError::Refused { .. } => {
                GrpcStatus::new(Code::FailedPrecondition, self.to_string())
            }
        }
    }
}

impl IntoStatus for SnapshotError {
    fn into_status(self) -> GrpcStatus {
        match self {
            SnapshotError::NotInCluster => NO_LEADER,
            SnapshotError::Stopped => STOPPED,
            SnapshotError::Busy { .. } => TOO_MANY_REQUESTS,
            _ => GrpcStatus::new(Code::Unavailable, self.to_string()),
        }
    }
}
