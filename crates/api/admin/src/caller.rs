//! Who sends a request, and what their roles allow.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use http::StatusCode;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use parking_lot::Mutex;
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::KubernetesApi;
use pontoon_index::problem::Subject;
use pontoon_model::resource::{self, Resource};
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

    /// The namespaces in which the caller may list a resource.
    pub(crate) fn namespaces(self, resource: &Resource) -> BTreeSet<String> {
        let mut names: BTreeSet<String> = {
            let cache = self.manager.view.read();
            cache
                .list::<Namespace>(None)
                .filter_map(|namespace| namespace.metadata.name.clone())
                .collect()
        };
        names.retain(|name| self.may("list", resource, name));
        names
    }

    /// Whether the caller may list a subject, and the resources that a finding was read from.
    pub(crate) fn may_see(self, subject: &Subject, needs: &[String]) -> bool {
        let named =
            |plural: &String| resource::ALL.iter().copied().find(|kind| kind.plural == plural);
        let mut kinds = needs.iter().map(named).chain([subject.resource()]);
        kinds.all(|kind| kind.is_some_and(|kind| self.may("list", kind, &subject.namespace)))
    }

    pub(crate) fn is_administrator(self) -> bool {
        self.allows("*", ["*", "*", ""], "")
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

    pub(crate) fn require_evictions(self) -> Result<(), RpcError> {
        let is_allowed = self.allows("create", ["", "pods", "eviction"], "");
        self.or_refuse(is_allowed, "create pods/eviction", "")
    }

    /// For what gives control of the cluster, such as a join token.
    pub(crate) fn require_everything(self) -> Result<(), RpcError> {
        let refusal =
            || RpcError::forbidden(format!("{} lacks the role cluster-admin", self.user.user));
        self.is_administrator().then_some(()).ok_or_else(refusal)
    }

    fn or_refuse(self, is_allowed: bool, action: &str, namespace: &str) -> Result<(), RpcError> {
        let refusal = || match namespace {
            "" => format!("{} cannot {action} in all namespaces", self.user.user),
            _ => format!("{} cannot {action} in the namespace {namespace:.63}", self.user.user),
        };
        is_allowed.then_some(()).ok_or_else(|| RpcError::forbidden(refusal()))
    }

    /// Refuses a user who has `most` of these requests open, so that others get their turn.
    pub(crate) fn take_turn(self, what: &'static str, most: usize) -> Result<Turn, RpcError> {
        let refusal = format!(
            "too many {what} at once (the limit is {most} per user). Wait for one to finish, then \
             try again"
        );
        self.enter(Arc::new((self.user.user.clone(), what)), most, refusal)
    }

    /// Refuses the request while any user has such a request open.
    pub(crate) fn take_common_turn(self, what: &'static str) -> Result<Turn, RpcError> {
        let refusal =
            format!("{what} run one at a time; wait for the current one to finish, then try again");
        self.enter(Arc::new((String::new(), what)), 1, refusal)
    }

    fn enter(self, turn: Turn, most: usize, refusal: String) -> Result<Turn, RpcError> {
        let mut all = TURNS.lock();
        all.retain(|other| other.strong_count() > 0);

        let own = all.iter().filter_map(Weak::upgrade).filter(|other| *other == turn);
        if own.count() >= most && !self.user.is_master() {
            return Err(RpcError::new(StatusCode::TOO_MANY_REQUESTS, refusal));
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
