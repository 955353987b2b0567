//! A request on its way through webhooks and policies, and what they need of the cluster for it.

use std::sync::Arc;

use pontoon_admission::{Attributes, Binding, Input, Matcher, Notes, Policy, Request};
use pontoon_apiserver::{AdmissionRequest, BuiltInMutation, ClientRequest, ListOptions, Objects};
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, Resource};
use pontoon_model::status::Status;
use serde_json::Value;

use crate::client::Client;
use crate::compute::Computer;
use crate::following::FollowedRoles;
use crate::metrics::Metrics;

/// What all requests of a manager share.
pub(crate) struct Shared {
    /// Only to read.
    pub(crate) objects: Objects,
    pub(crate) client: Client,
    pub(crate) computer: Computer,
    pub(crate) roles: FollowedRoles,
    pub(crate) metrics: Metrics,
}

pub(crate) struct Subject<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) client: &'a ClientRequest,
    /// In its own version, with the changes so far.
    request: Request,
    /// The same in the other versions that rules have asked for.
    converted: Vec<Request>,
    namespace: Option<Object>,
}

/// Why a policy cannot be evaluated for a binding.
pub(crate) enum Misconfigured {
    Policy(String),
    Binding(String),
}

impl Misconfigured {
    /// The binding if it is at fault, and the message.
    pub(crate) fn explain(self, binding: &Binding) -> (Option<&Binding>, String) {
        match self {
            Self::Policy(why) => (None, format!("failed to configure policy: {why}")),
            Self::Binding(why) => (Some(binding), format!("failed to configure binding: {why}")),
        }
    }
}

/// A version of the resource, and the parameters with each of which a policy is evaluated.
pub(crate) struct Invocations {
    pub(crate) version: &'static Resource,
    pub(crate) parameters: Vec<Option<Arc<Value>>>,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(
        shared: &'a Shared,
        given: &AdmissionRequest<'a>,
        object: Option<&Value>,
    ) -> Self {
        let resource = given.resource;
        let attributes = Arc::new(Attributes {
            resource,
            subresource: given.subresource.to_owned(),
            namespace: given.namespace.map(str::to_owned),
            name: given.name.to_owned(),
            operation: given.operation,
            user: given.user.clone(),
            dry_run: given.dry_run,
            options: given.options.clone(),
        });
        let [object, old] = [object, given.old].map(|value| value.cloned().map(Arc::new));
        let request = Request { attributes, resource, object, old };
        Self { shared, client: given.client, request, converted: Vec::new(), namespace: None }
    }

    pub(crate) fn attributes(&self) -> &Attributes {
        &self.request.attributes
    }

    pub(crate) fn into_object(self) -> Option<Value> {
        self.request.object.map(Arc::unwrap_or_clone)
    }

    pub(crate) fn add_notes(&self, notes: Notes) {
        notes.warnings.into_iter().for_each(|warning| self.client.warn(warning));
        notes.audit.into_iter().for_each(|(key, value)| self.client.annotate(key, value));
    }

    /// The version of the resource that the rules match, if they and the selectors do.
    pub(crate) async fn matched(
        &mut self,
        matcher: &Matcher,
    ) -> Result<Option<&'static Resource>, Status> {
        let Attributes { resource, subresource, operation, .. } = self.attributes();
        if !matcher.may_match(resource, subresource, *operation)
            || !matcher.selects_objects(&self.request)
        {
            return Ok(None);
        }
        let version = matcher.version(self.attributes(), &self.shared.objects.kinds().registry());
        let Some(selector) = matcher.namespace_selector().filter(|_| version.is_some()) else {
            return Ok(version);
        };
        let namespace = self.namespace().await?;
        Ok(version
            .filter(|_| namespace.is_none_or(|namespace| selector.matches(&namespace.meta.labels))))
    }

    /// The Namespace that the object is in.
    async fn namespace(&mut self) -> Result<Option<&Object>, Status> {
        if let (None, Some(name)) = (&self.namespace, &self.request.attributes.namespace) {
            self.namespace = Some(get(&self.shared.objects, NAMESPACES, None, name).await?);
        }
        Ok(self.namespace.as_ref())
    }

    /// The request with its objects in a version of its resource.
    pub(crate) async fn in_version(
        &mut self,
        resource: &'static Resource,
    ) -> Result<Request, Status> {
        if resource == self.request.resource || !self.attributes().has_own_kind() {
            return Ok(Request { resource, ..self.request.clone() });
        }
        if let Some(known) = self.converted.iter().find(|known| known.resource == resource) {
            return Ok(known.clone());
        }
        let Request { attributes, object, old, .. } = self.request.clone();
        let values = Vec::from_iter(object.iter().chain(&old).map(|value| Value::clone(value)));
        let mut values =
            self.shared.objects.kinds().convert_values(resource, values).await?.into_iter();
        let [object, old] =
            [object, old].map(|given| given.and_then(|_| values.next()).map(Arc::new));
        let request = Request { attributes, resource, object, old };
        self.converted.push(request.clone());
        Ok(request)
    }

    /// Converts a patched object in this version to that of the request.
    pub(crate) async fn in_own_version(
        &self,
        object: Value,
        version: &Resource,
    ) -> Result<Value, Status> {
        let own = self.request.resource;
        if version == own || !self.attributes().has_own_kind() {
            return Ok(object);
        }

        let mut converted = self.shared.objects.kinds().convert_values(own, vec![object]).await?;
        Ok(converted.pop().unwrap_or_default())
    }

    /// Replaces the object by a patched one, and returns whether that changed it.
    pub(crate) fn replace(
        &mut self,
        mut object: Value,
        built_in: &dyn BuiltInMutation,
    ) -> Result<bool, Status> {
        built_in.set_defaults(&mut object)?;
        Ok(self.set(object))
    }

    /// Runs the built-in mutation again, and returns whether that changed the object.
    pub(crate) async fn reinvoke(
        &mut self,
        built_in: &dyn BuiltInMutation,
    ) -> Result<bool, Status> {
        let Some(mut object) = self.request.object.as_deref().cloned() else { return Ok(false) };
        built_in.reinvoke(&mut object).await?;
        Ok(self.set(object))
    }

    fn set(&mut self, object: Value) -> bool {
        let has_changed = self.request.object.as_deref() != Some(&object);
        if has_changed {
            self.request.object = Some(Arc::new(object));
            self.converted.clear();
        }
        has_changed
    }

    /// What expressions see of the request in a version.
    pub(crate) async fn input(
        &mut self,
        version: &'static Resource,
        uses_authorizer: bool,
    ) -> Result<Input, Status> {
        let roles = &self.shared.roles;
        let roles = if uses_authorizer { roles.get().await? } else { Arc::clone(&roles.none) };
        Ok(Input { request: self.in_version(version).await?, params: None, namespace: None, roles })
    }

    /// What the expressions of a policy see, but for the parameters.
    pub(crate) async fn policy_input<A>(
        &mut self,
        policy: &Policy<A>,
        version: &'static Resource,
    ) -> Result<Input, Status> {
        let mut input = self.input(version, policy.uses_authorizer).await?;
        if policy.uses_namespace {
            input.namespace = self.namespace().await?.map(value).transpose()?;
        }
        Ok(input)
    }

    /// How a policy is evaluated for one of its bindings; `None` if either does not match.
    pub(crate) async fn invocations<A>(
        &mut self,
        policy: &Policy<A>,
        binding: &Binding,
    ) -> Result<Option<Invocations>, Misconfigured> {
        let of_policy = |status: Status| Misconfigured::Policy(status.message);
        let Some(version) = self.matched(&policy.matcher).await.map_err(of_policy)? else {
            return Ok(None);
        };
        let objects = &self.shared.objects;
        let mut kind = None;
        if let Some(named) = &policy.param_kind {
            let registry = objects.kinds().loaded_registry().await.map_err(of_policy)?;
            kind = Some(named.resource(&registry).map_err(Misconfigured::Policy)?);
        }
        let of_binding = |status: Status| Misconfigured::Binding(status.message);
        if self.matched(&binding.matcher).await.map_err(of_binding)?.is_none() {
            return Ok(None);
        }
        let (Some(kind), Some(query)) = (kind, &binding.parameters) else {
            return Ok(Some(Invocations { version, parameters: vec![None] }));
        };
        let invalid = |why: &str| Misconfigured::Binding(why.to_owned());
        let namespace =
            query.namespace(kind, self.attributes().namespace.as_deref()).map_err(invalid)?;
        let found = match &query.name {
            Some(name) => match get(objects, kind, namespace, name).await {
                Err(status) if status.is_not_found() => Vec::new(),
                found => vec![found.map_err(of_binding)?],
            },
            None => {
                let labels = Some(query.selector.clone());
                let local =
                    ListOptions { labels, resource_version: Some(0), ..ListOptions::default() };
                objects.list(kind, namespace, &local).await.map_err(of_binding)?.items
            }
        };
        query.check_found(found.len()).map_err(invalid)?;
        let parameters: Result<_, _> = found.iter().map(|object| value(object).map(Some)).collect();
        Ok(Some(Invocations { version, parameters: parameters.map_err(of_binding)? }))
    }
}

/// Reads this manager's copy of an object. It may have been created through another manager a
/// moment ago, so only a linearizable read tells that there is none.
async fn get(
    objects: &Objects,
    resource: &'static Resource,
    namespace: Option<&str>,
    name: &str,
) -> Result<Object, Status> {
    match objects.get_local(resource, namespace, name).await {
        Err(status) if status.is_not_found() => objects.get(resource, namespace, name).await,
        result => result,
    }
}

fn value(object: &Object) -> Result<Arc<Value>, Status> {
    let (value, _) =
        object.value_and_managed_fields().map_err(|e| Status::internal(e.to_string()))?;
    Ok(Arc::new(value))
}
