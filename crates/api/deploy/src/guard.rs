//! Admission of what users do with stacks. A stack acts with its grants, so only somebody who holds
//! those may give them, change the stack, or enter its tasks. The [rules](rules) are pure.
//! A write that deploys must also pass its [plan].

mod arguments;
mod attachments;
mod controls;
mod database_access;
mod entry;
mod environment;
mod images;
mod plan;
mod previews;
mod restore;
mod retained;
mod rollback;
mod rules;
mod semantics;

use std::sync::{Arc, OnceLock, Weak};

use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, BuiltInMutation, Objects, Operation};
use pontoon_codec::Codec;
use pontoon_dialect::KubernetesApi;
use pontoon_manager::view::View;
use pontoon_model::grant::{self, Grant, Grants, RESOURCE_GRANTS};
use pontoon_model::resource::{PODS, Resource, SECRETS, STACKS};
use pontoon_model::stack::{RESOURCE_BUILDS, StackName};
use pontoon_model::status::Status;
use pontoon_rbac::AccessRequest;
use pontoon_stack_types::{GitSource, Stack, StackDeployment};
use pontoon_stacks::databases::{check_removal, read_retained};
use pontoon_stacks::{StackHost, StackReader, read_history};
use serde_json::{Value, json};

use self::attachments::{Attachments, Roles};
use self::rules::{Change, Writer};

/// The subresource by which a user adds a container to a pod.
const EPHEMERAL_CONTAINERS: &str = "ephemeralcontainers";

/// A plugin for the writes of the Kubernetes API, through which all users' writes of stacks come.
pub struct StackGuard {
    pub(crate) objects: Objects,
    reader: StackReader,
    roles: OnceLock<Weak<dyn KubernetesApi>>,
    /// Looks up the images for a dry run.
    host: OnceLock<Weak<StackHost>>,
    plans: images::RecentPlans,
}

impl StackGuard {
    /// Only administrators pass it until it has its [roles](Self::connect).
    #[must_use]
    pub fn new(objects: Objects, reader: StackReader) -> Arc<Self> {
        Arc::new(Self {
            objects,
            reader,
            roles: OnceLock::new(),
            host: OnceLock::new(),
            plans: Default::default(),
        })
    }

    pub(crate) fn connect(&self, kube: &Arc<dyn KubernetesApi>, host: &Arc<StackHost>) {
        self.host.get_or_init(|| Arc::downgrade(host));
        self.roles.get_or_init(|| Arc::downgrade(kube));
    }

    fn caller<'c>(&'c self, request: &'c AdmissionRequest<'c>) -> Result<Caller<'c>, Status> {
        let roles = self.roles.get().and_then(Weak::upgrade);
        if !request.user.is_master() && (roles.is_none() || !self.reader.view.is_synced()) {
            return Err(Status::service_unavailable("this manager is starting; try again"));
        }
        Ok(Caller { request, roles, view: &self.reader.view })
    }

    /// Sets the grants and the annotations, whatever the client says.
    async fn admit(&self, request: &AdmissionRequest<'_>, value: &mut Value) -> Result<(), Status> {
        let mut new = Stack::from_json_value(value)
            .map_err(|error| Status::bad_request(format!("read the stack: {error}")))?;
        let caller = self.caller(request)?;
        let old = read_old(request)?;
        check_client(request, old.as_ref(), &new)?;
        let name = StackName::new(request.namespace.unwrap_or_default(), request.name);
        semantics::keep_pins(old.as_ref(), &mut new);
        controls::keep(old.as_ref(), &mut new);
        environment::record_user(&mut new, &request.user.user);
        if !request.user.is_master() {
            semantics::refuse_takeover(old.as_ref(), &mut new)
                .map_err(|why| Status::forbidden(STACKS, &name.name, why))?;
        }
        new.metadata.namespace = Some(name.namespace.clone());
        new.metadata.uid = old.as_ref().and_then(|old| old.metadata.uid.clone());

        if let Some(old) = &old {
            caller.check_holds(&name, &caller.grants_of(old)?, "change")?;
        }
        caller.check_source(
            old.as_ref().and_then(|old| old.spec.git.as_ref()),
            new.spec.git.as_ref(),
        )?;
        self.admit_previews(&caller, old.as_ref(), &mut new).await?;
        let restored = self.restore_variables(&caller, old.as_ref(), &mut new).await?;
        new.spec.version.adopt_generated_variables();

        let history = match old.as_ref().filter(|old| plan::is_deployment(Some(old), &new)) {
            Some(old) => read_history(&self.objects, old).await?,
            None => Vec::new(),
        };
        plan::settle_rollback(old.as_ref(), &mut new, &history);

        let retained = read_retained(&self.objects, &self.reader.view, &new, &history).await?;
        controls::settle(old.as_ref(), &mut new, &history, retained.as_ref()).await?;
        arguments::check(&new, self.objects.store().protocol())
            .map_err(|why| Status::unprocessable(why.to_string()))?;
        semantics::settle_format(old.as_ref(), &mut new, self.objects.store().protocol());
        if let Some(first) = restore::admit(old.as_ref(), &mut new, &history)? {
            self.check_restore(&caller, &name, &history, first).await?;
        }
        images::settle(old.as_ref(), &mut new);
        images::keep_unfinished(old.as_ref(), &mut new, &history);
        images::check_time_zone(old.as_ref(), &new).await?;

        let needs = self.needs(&name, old.as_ref(), &new, &history).await;
        let change =
            Change { name: &name, old: old.as_ref(), needs: &needs, restored: restored.as_ref() };
        change
            .admit(&mut new, &caller)
            .map_err(|why| Status::forbidden(STACKS, &name.name, &why))?;
        self.review(old.as_ref(), &mut new, &history, request.dry_run).await?;

        value["spec"] = json!(new.spec);
        value["metadata"]["annotations"] = json!(new.metadata.annotations);
        if new.preview().is_some() {
            let metadata = &mut value["metadata"];
            metadata["labels"] = json!(new.metadata.labels);
            metadata["ownerReferences"] = json!(new.metadata.owner_references);
        }
        Ok(())
    }

    /// A version that cannot be read needs nothing: its deployment fails.
    async fn needs(
        &self,
        name: &StackName,
        old: Option<&Stack>,
        new: &Stack,
        history: &[StackDeployment],
    ) -> Grants {
        let is_same = |old: &Stack| {
            old.spec.version == new.spec.version
                && old.spec.request == new.spec.request
                && (new.spec.grants.is_none() || old.spec.grants == new.spec.grants)
        };
        let mut needs = match old.is_some_and(is_same) || !new.spec.version.is_deployable() {
            true => Grants::new(),
            false => self.reader.needs_of_next(new, history).await.unwrap_or_default(),
        };
        match old.map(|old| old.spec.granted()) {
            None => needs.extend(self.reader.takeover_needs(name)),
            // What a service still uses cannot be revoked.
            Some(before) if new.spec.grants.is_some() && !before.is_subset(&new.spec.granted()) => {
                let used = self.reader.needs_of_existing(name).await;
                needs.extend(used.difference(&grant::missing(&used, &before)).cloned());
            }
            Some(_) => {}
        }
        needs
    }

    /// This also applies to administrators, because it prevents an outage of another stack.
    fn check_not_attached(&self, request: &AdmissionRequest<'_>) -> Result<(), Status> {
        // A stack that can't be read must stay removable.
        let Ok(Some(stack)) = read_old(request) else { return Ok(()) };
        check_removal(&stack, &self.reader.view.read())
            .map_err(|why| Status::forbidden(STACKS, request.name, &why.to_string()))
    }
}

/// Refuses a CLI before 0.5.0, which would drop the fields that it doesn't know. Only such a CLI
/// leaves out the grants. CLIs send their version from 0.7.0 on, so those of 0.5.0 and 0.6.0 look
/// the same. Both write back the fields that they don't know.
fn check_client(
    request: &AdmissionRequest<'_>,
    old: Option<&Stack>,
    new: &Stack,
) -> Result<(), Status> {
    let drops_grants =
        old.is_some_and(|old| old.spec.grants.is_some()) && new.spec.grants.is_none();
    if request.options["fieldManager"] == "pontoon" && drops_grants {
        let why = "your pontoon CLI is too old for this cluster; upgrade the CLI";
        return Err(Status::forbidden(STACKS, request.name, why));
    }
    Ok(())
}

fn read_old(request: &AdmissionRequest<'_>) -> Result<Option<Stack>, Status> {
    let old = request.old.map(Stack::from_json_value).transpose();
    old.map_err(|error| Status::internal(format!("read the stored stack: {error}")))
}

fn is_of_spec(request: &AdmissionRequest<'_>) -> bool {
    request.resource == STACKS
        && request.subresource.is_empty()
        && request.operation != Operation::Delete
}

impl AdmissionPlugin for StackGuard {
    fn intercepts(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool {
        resource == STACKS
            || (resource == PODS
                && (operation == Operation::Connect || subresource == EPHEMERAL_CONTAINERS))
    }

    fn mutate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        stack: Option<&'a mut Value>,
        _: &'a dyn BuiltInMutation,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            match stack.filter(|_| is_of_spec(request)) {
                Some(stack) => self.admit(request, stack).await,
                None => Ok(()),
            }
        })
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        _: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if request.resource == STACKS && request.operation == Operation::Delete {
                self.check_not_attached(request)?;
            }
            if request.user.is_master() || is_of_spec(request) {
                return Ok(());
            }
            if request.resource == PODS {
                return self.check_entry(request).await;
            }

            let Some(stack) = read_old(request)? else { return Ok(()) };
            let name = stack.full_name();
            let caller = self.caller(request)?;
            self.check_parent(&caller, &stack).await?;
            caller.check_holds(&name, &caller.grants_of(&stack)?, "change")
        })
    }
}

/// The user of a request, with their roles.
struct Caller<'c> {
    request: &'c AdmissionRequest<'c>,
    roles: Option<Arc<dyn KubernetesApi>>,
    view: &'c View,
}

impl Caller<'_> {
    fn may(&self, access: &AccessRequest<'_>) -> bool {
        let (user, namespace) = (self.request.user, self.request.namespace.unwrap_or_default());
        user.is_master()
            || self.roles.as_ref().is_some_and(|roles| roles.allows(user, namespace, access))
    }

    /// The grants that this user must hold to act on a stored stack. Every write sets them, so they
    /// are only missing while the store is being migrated.
    fn grants_of(&self, stack: &Stack) -> Result<Grants, Status> {
        if stack.spec.grants.is_none() && !self.request.user.is_master() {
            return Err(Status::service_unavailable("the stack has no grants yet; try again"));
        }
        Ok(stack.spec.granted())
    }

    fn check_holds(&self, stack: &StackName, grants: &Grants, action: &str) -> Result<(), Status> {
        let mut lacking = rules::not_held(grants, self);
        if !lacking.is_empty() {
            let attachments = Attachments { cache: &self.view.read(), namespace: &stack.namespace };
            lacking = &lacking - &attachments.left_over(grants);
        }
        if lacking.is_empty() {
            return Ok(());
        }
        let advice = rules::how_to_hold(self.name(), &stack.namespace, &lacking);
        let (user, lacking) = (self.name(), grant::arguments(&lacking));
        let why = format!(
            "{user} cannot {action} the stack {} without these permissions (grants), which the \
             stack uses: {lacking}. {advice}",
            stack.name
        );
        Err(Status::forbidden(self.request.resource, self.request.name, &why))
    }

    /// The leader builds and reads a Secret for a stack that follows a repository, so whoever sets
    /// that up must be allowed to do so, too.
    fn check_source(&self, old: Option<&GitSource>, new: Option<&GitSource>) -> Result<(), Status> {
        let Some(new) = new.filter(|new| Some(*new) != old) else { return Ok(()) };
        self.require("create", STACKS.group, RESOURCE_BUILDS, self.request.name)?;

        let is_same_use =
            old.is_some_and(|old| (&old.url, &old.secret_name) == (&new.url, &new.secret_name));
        match is_same_use || new.secret_name.is_empty() {
            true => Ok(()),
            false => self.require("get", "", SECRETS.plural, &new.secret_name),
        }
    }

    fn require(&self, verb: &str, group: &str, resource: &str, name: &str) -> Result<(), Status> {
        if self.may(&AccessRequest::Resource { verb, group, resource, subresource: "", name }) {
            return Ok(());
        }
        let (user, namespace) = (self.name(), self.request.namespace.unwrap_or_default());
        let why = format!(
            "User {user:?} cannot {verb} resource {resource:?} in API group {group:?} in the namespace {namespace:?}"
        );
        Err(Status::forbidden(STACKS, self.request.name, &why))
    }
}

impl Writer for Caller<'_> {
    fn name(&self) -> &str {
        &self.request.user.user
    }

    fn holds(&self, grant: &Grant) -> bool {
        let namespace = self.request.namespace.unwrap_or_default();
        self.gives(grant)
            || Attachments { cache: &self.view.read(), namespace }.are_held(grant, self)
    }
}

impl Roles for Caller<'_> {
    fn may_update(&self, stack: &str) -> bool {
        self.require("update", STACKS.group, STACKS.plural, stack).is_ok()
    }

    fn gives(&self, grant: &Grant) -> bool {
        let (subresource, name) = (grant.kind.name(), grant.value.as_str());
        let (verb, group, resource) = ("use", STACKS.group, RESOURCE_GRANTS);
        grant.kind.is_held_by_writers()
            || self.may(&AccessRequest::Resource { verb, group, resource, subresource, name })
    }
}
