//! The account as which a stack writes its objects. Admission sees it as the user, refuses what
//! the stack was not granted, and the audit log has it beside the person who has asked.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_apiserver::{
    AdmissionPlugin, AdmissionRequest, BuiltInMutation, ClientRequest, Operation,
};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::spec::WorkloadKind;
use pontoon_manager::view::View;
use pontoon_model::grant::{self, Grants};
use pontoon_model::resource::Resource;
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_services::ClusterAccess;
use serde_json::Value;

use crate::read::host::{StackHost, StackWrite};
use crate::read::needs::{Scope, advice};

/// The group of all stacks' accounts, for webhooks and policies.
const GROUP: &str = "system:stacks";
/// How often a write is tried while the cluster is unavailable, and the pause in between.
const ATTEMPTS: u32 = 30;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The user as which a stack writes.
#[must_use]
pub fn account_of(stack: &StackName) -> Identity {
    Identity::new(stack.account(), [GROUP.to_owned()])
}

pub(crate) struct Account<'a> {
    pub host: &'a StackHost,
    pub stack: &'a StackName,
    pub access: ClusterAccess,
    identity: Arc<Identity>,
    person: &'a str,
    admission: Arc<ClientRequest>,
}

impl<'a> Account<'a> {
    /// An account that only deletes, until it is [`Self::limited_to`] its grants.
    pub(crate) fn new(host: &'a StackHost, stack: &'a StackName, person: &'a str) -> Self {
        let identity = Arc::new(account_of(stack));
        let admission = Arc::new(ClientRequest::refusing_templates());
        let objects = host.objects.as_user(Arc::clone(&identity));
        let access = ClusterAccess { objects, view: Arc::clone(&host.view) }.guard(&admission);
        Self { host, stack, access, identity, person, admission }
    }

    pub(crate) fn limited_to(mut self, scope: Scope, grants: Grants) -> Self {
        let (stack, view) = (self.stack.clone(), Arc::clone(&self.host.view));
        let check = Arc::new(GrantCheck { stack, scope, grants, view });
        self.access.objects = self.access.objects.with_plugin(check);
        self
    }

    /// What admission has warned of so far.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.admission.notes().warnings
    }

    /// Writes an object of a kind of Docker's, such as `service`. The write says whether it has
    /// changed anything, and is repeated while the cluster is unavailable.
    pub(crate) async fn write<F: Future<Output = DockerResult<bool>>>(
        &self,
        verb: &str,
        kind: &str,
        name: &str,
        write: impl Fn() -> F,
    ) -> DockerResult<bool> {
        let mut result = write().await;
        for _ in 1..ATTEMPTS {
            if !result.as_ref().is_err_and(|error| (502..=504).contains(&error.status.as_u16())) {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            result = write().await;
        }

        if result != Ok(false) {
            let path = &format!("/namespaces/{}/{kind}s/{name}", self.stack.namespace);
            let code = result.as_ref().map_or_else(|error| error.status.as_u16(), |_| 200);
            let (person, account) = (self.person, &*self.identity);
            self.host.services.audit(&StackWrite { person, account, verb, path, code });
        }
        result
    }
}

/// Refuses a workload that gets more than it had, unless the stack was granted that.
struct GrantCheck {
    stack: StackName,
    scope: Scope,
    grants: Grants,
    view: Arc<View>,
}

impl AdmissionPlugin for GrantCheck {
    fn intercepts(&self, resource: &Resource, _: &str, operation: Operation) -> bool {
        WorkloadKind::of(resource).is_some()
            && matches!(operation, Operation::Create | Operation::Update)
    }

    /// It comes before the webhooks, whose additions are the administrator's.
    fn mutate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        workload: Option<&'a mut Value>,
        _: &'a dyn BuiltInMutation,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let needs = |workload: Option<&Value>| {
            let needs = workload.map(|workload| {
                self.scope.of_workload(request.resource, workload, &self.view.read())
            });
            needs.unwrap_or_default()
        };
        let mut missing = grant::missing(&needs(workload.as_deref()), &self.grants);
        if !missing.is_empty() {
            missing = grant::missing(&missing, &needs(request.old));
        }

        let refusal =
            || Status::forbidden(request.resource, request.name, &advice(&self.stack, &missing));
        Box::pin(std::future::ready(if missing.is_empty() { Ok(()) } else { Err(refusal()) }))
    }

    fn validate<'a>(
        &'a self,
        _: &'a AdmissionRequest<'a>,
        _: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }
}
