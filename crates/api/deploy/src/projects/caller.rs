//! Who may send which order. The client's later write of the stack has its own checks.

use std::sync::Arc;

use http::Uri;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_git::{GitCommit, GitRequest};
use pontoon_http::UrlQuery;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::resource::{CONFIG_MAPS, Resource, STACKS};
use pontoon_model::stack::StackName;
use pontoon_model::validate::name::dns_label;
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_stacks::{Checkout, DataOptions, StackHost};

use crate::builds::{BuildServer, BuildTarget, RemoteBuilds};
use crate::stack_api::StackApi;

pub(super) struct Caller {
    pub user: Identity,
    /// What the request is about. Either part may be empty.
    pub stack: StackName,
    pub builds: Arc<RemoteBuilds>,
    pub host: Arc<StackHost>,
}

pub(crate) fn stack_of(uri: &Uri) -> Result<StackName, RpcError> {
    let query: UrlQuery = UrlQuery::parse(uri.query().unwrap_or_default())
        .ok_or_else(|| RpcError::bad_request("the query is malformed"))?;
    let [namespace, name] =
        ["namespace", "stack"].map(|key| query.first(key).map_or("", String::as_str));

    let is_all = namespace.is_empty() && name.is_empty();
    if !is_all && !dns_label(namespace).is_empty() {
        return Err(RpcError::bad_request(format!("{namespace:?} is not a valid namespace name")));
    }
    Ok(StackName::new(namespace, name))
}

impl Caller {
    pub(super) fn may(&self, verb: &str, kind: &Resource, namespace: &str, name: &str) -> bool {
        let (group, resource) = (kind.group, kind.plural);
        let request = AccessRequest::Resource { verb, group, resource, subresource: "", name };
        self.builds.kube.allows(&self.user, namespace, &request)
    }

    /// Checks a verb on the object that the request names.
    pub(super) fn require(&self, verb: &str, kind: &Resource) -> Result<(), RpcError> {
        let StackName { namespace, name } = &self.stack;
        if self.may(verb, kind, namespace, name) {
            return Ok(());
        }

        let (user, group, resource) = (&self.user.user, kind.group, kind.plural);
        Err(RpcError::forbidden(format!(
            "{resource} is forbidden: User {user:?} cannot {verb} resource {resource:?} in API \
             group {group:?} in the namespace {namespace:?}"
        )))
    }

    pub(super) fn with_stack(self) -> Result<Self, RpcError> {
        if let Some(why) = (STACKS.validate_name)(&self.stack.name).first() {
            return Err(RpcError::bad_request(format!("the name of a stack {why}")));
        }
        self.require("get", STACKS)?;
        Ok(self)
    }

    /// The stack's name is not known yet, and a role may name single stacks.
    pub(super) async fn with_any_stack(self) -> Result<Self, RpcError> {
        let Err(refusal) = self.require("create", STACKS).or_else(|_| self.require("get", STACKS))
        else {
            return Ok(self);
        };

        let namespace = self.stack.namespace.as_str();
        let has_stack = !namespace.is_empty() && {
            let options = ListOptions::default();
            let list = self.host.objects.list(STACKS, Some(namespace), &options).await?;
            list.items.iter().any(|stack| self.may("get", STACKS, namespace, &stack.meta.name))
        };
        has_stack.then_some(self).ok_or(refusal)
    }

    /// Added templates are ConfigMaps in the namespace `default`.
    pub(super) fn with_templates(mut self) -> Result<Self, RpcError> {
        self.stack = StackName::new(NAMESPACE_DEFAULT, "");
        self.require("create", CONFIG_MAPS)?;
        Ok(self)
    }

    pub(super) fn data_options(&self) -> DataOptions {
        let Self { stack, host, .. } = self;
        let exists = host
            .view
            .read()
            .entries(STACKS, Some(&stack.namespace))
            .any(|(key, _)| key.name == stack.name);
        let verb = if exists { "update" } else { "create" };
        let may_upload = self.may(verb, STACKS, &stack.namespace, &stack.name);
        DataOptions {
            host: Arc::clone(host),
            overwrite: Vec::new(),
            may_upload,
            may_take_over: false,
        }
    }

    pub(super) fn api(&self) -> StackApi {
        let kube = Arc::clone(&self.builds.kube);
        StackApi { kube, user: self.user.clone(), name: self.stack.clone() }
    }

    /// Reads a repository. That needs the right to build, as following a branch does.
    pub(super) async fn fetch(
        &self,
        mut request: GitRequest,
    ) -> Result<(GitCommit, Checkout), RpcError> {
        drop(self.build_server().map_err(RpcError::forbidden)?);
        if !self.host.reader.may_fetch() {
            return Err(RpcError::conflict(Outlet::Git.refusal()));
        }

        let checkout = Checkout::prepare(&self.host, &mut request).map_err(RpcError::conflict)?;
        let failed = |why| RpcError::bad_request(format!("read the repository: {why}"));
        Ok((pontoon_git::run(&request).await.map_err(failed)?, checkout))
    }

    /// Fails if the user may not build for the stack.
    pub(super) fn build_server(&self) -> Result<BuildServer, String> {
        let StackName { namespace, name } = self.stack.clone();
        self.builds.server(self.user.clone(), BuildTarget { namespace, stack: name })
    }
}
