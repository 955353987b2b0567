//! Who sends a request, and what their roles allow.

use std::sync::{Arc, Weak};

use http::StatusCode;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use parking_lot::Mutex;
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::KubernetesApi;
use pontoon_model::resource::Resource;
use pontoon_rbac::{AccessRequest, Identity};

use crate::member::Manager;

/// The long requests that are being served: each user's name, and what they are.
static TURNS: Mutex<Vec<Weak<(String, &str)>>> = Mutex::new(Vec::new());

/// Counts a request until it is dropped.
pub(crate) type Turn = Arc<(String, &'static str)>;

#[derive(Clone, Copy)]
pub(crate) struct Caller<'c> {
    pub user: &'c Identity,
    pub manager: &'c Manager,
}

impl Caller<'_> {
    fn allows(
        self,
        verb: &str,
        [group, resource, subresource]: [&str; 3],
        namespace: &str,
    ) -> bool {
        let request = AccessRequest::Resource { verb, group, resource, subresource, name: "" };
        self.user.is_master() || self.manager.kube.allows(self.user, namespace, &request)
    }

    /// An empty namespace is all of them.
    pub(crate) fn may(self, verb: &str, resource: &Resource, namespace: &str) -> bool {
        let namespace = if resource.namespaced { namespace } else { "" };
        self.allows(verb, [resource.group, resource.plural, ""], namespace)
    }

    pub(crate) fn require(
        self,
        verb: &str,
        resource: &Resource,
        namespace: &str,
    ) -> Result<(), RpcError> {
        self.or_refuse(
            self.may(verb, resource, namespace),
            &format!("{verb} {}", resource.plural),
            namespace,
        )
    }

    pub(crate) fn require_logs(self, namespace: &str) -> Result<(), RpcError> {
        self.or_refuse(
            self.allows("get", ["", "pods", "log"], namespace),
            "get pods/log",
            namespace,
        )
    }

    /// For what gives control of the cluster, such as a join token.
    pub(crate) fn require_everything(self) -> Result<(), RpcError> {
        let refusal =
            || RpcError::forbidden(format!("{} lacks the role cluster-admin", self.user.user));
        self.allows("*", ["*", "*", ""], "").then_some(()).ok_or_else(refusal)
    }

    fn or_refuse(self, is_allowed: bool, action: &str, namespace: &str) -> Result<(), RpcError> {
        let refusal =
            || format!("{} cannot {action} in the namespace {namespace:.63}", self.user.user);
        is_allowed.then_some(()).ok_or_else(|| RpcError::forbidden(refusal()))
    }

    /// Refuses a user who has `most` of these requests open, so that others get their turn.
    pub(crate) fn take_turn(self, what: &'static str, most: usize) -> Result<Turn, RpcError> {
        let turn = Arc::new((self.user.user.clone(), what));
        let mut all = TURNS.lock();
        all.retain(|other| other.strong_count() > 0);

        let own = all.iter().filter_map(Weak::upgrade).filter(|other| *other == turn);
        if own.count() >= most && !self.user.is_master() {
            let message = format!("a user can run only {most} of these at a time: {what}");
            return Err(RpcError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        all.push(Arc::downgrade(&turn));
        Ok(turn)
    }

    /// From when on the caller may read a namespace's past. Its name may have been another team's.
    pub(crate) fn past_begins(self, namespace: &str) -> Timestamp {
        if self.allows("get", ["", "pods", "log"], "") || namespace.is_empty() {
            return Timestamp::MIN;
        }
        let found = self.manager.view.read().get::<Namespace>(None, namespace).cloned();
        found
            .and_then(|it| it.metadata.creation_timestamp.as_ref().map(|time| time.0))
            .unwrap_or_else(Timestamp::now)
    }
}
