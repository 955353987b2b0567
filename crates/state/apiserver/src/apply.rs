//! Server-side apply.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::managed_fields::{AppliedObject, LiveObject, apply};
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::admission::chain::Chain;
use crate::body::check_kind;
use crate::clock;
use crate::create::name_missing;
use crate::error::apply_error;
use crate::kind::{Kind, scale_of};
use crate::next_version::NewVersion;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::{Configuration, WriteOptions, WrittenPart};
use crate::ownership::{Ownership, StoredVersion, writer};
use crate::scale::check_scale;

impl Objects {
    /// Creates the object of a configuration that was applied to a free name.
    /// [`Objects::patch`] applies one to an existing object.
    pub fn create_applied<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
        configuration: &'a Configuration,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let target = ObjectRef { resource, namespace, name };
            let write = self.under_one_definition(resource, (), move |objects, ()| async move {
                let chain = objects.chain(target, Operation::Create, WrittenPart::None, options)?;
                let no_object = json!({});
                let mut body = check_configuration(&*chain.kind, &configuration.value, &no_object)?;
                name_missing(resource, name, &mut body)?;
                chain.ignore_bookkeeping(&mut body);
                let live = LiveObject { object: &no_object, managed_fields: None };
                let applied = apply_to(&chain, live, &body, configuration.force)?;
                let ownership = Ownership::Determined(applied.managed_fields);
                Box::pin(objects.create_owned(&chain, namespace, applied.object, ownership)).await
            });
            write.await
        })
    }
}

/// The object, or its Scale, after the apply.
pub(crate) fn applied_version(
    chain: &Chain<'_>,
    old: StoredVersion,
    configuration: &Configuration,
) -> Result<NewVersion<'static>, Status> {
    let kind = &*chain.kind;
    let mut body = match chain.sub {
        WrittenPart::Scale => of_scale(kind, &configuration.value)?,
        _ => check_configuration(kind, &configuration.value, &old.value)?,
    };
    chain.ignore_bookkeeping(&mut body);
    let live = LiveObject { object: &old.value, managed_fields: old.managed_fields.as_deref() };
    let AppliedObject { object: mut value, managed_fields } =
        apply_to(chain, live, &body, configuration.force)?;
    if chain.sub == WrittenPart::Scale {
        value = scale_of(kind, &value)?;
    } else {
        chain.decode(&mut value, Some(&old.value))?;
    }
    Ok(NewVersion { old, value, ownership: Ownership::Determined(managed_fields) })
}

fn apply_to(
    chain: &Chain<'_>,
    live: LiveObject<'_>,
    configuration: &Value,
    force: bool,
) -> Result<AppliedObject, Status> {
    let now = clock::now();
    let writer = writer(chain.options.manager(), chain.sub, &now);
    apply(chain.kind.merge_rules(), writer, live, configuration, force)
        .map_err(|e| apply_error(chain.resource(), e))
}

/// Checks that the configuration fits the kind, and gives it the notation of the live object.
fn check_configuration(
    kind: &dyn Kind,
    configuration: &Value,
    live: &Value,
) -> Result<Value, Status> {
    let is_missing = |field: &&str| configuration[*field].as_str().is_none_or(str::is_empty);
    if let Some(field) = ["apiVersion", "kind"].into_iter().find(is_missing) {
        return Err(Status::bad_request(format!("{field} must be set in an apply patch")));
    }
    let mut configuration = configuration.clone();
    check_kind(kind.resource(), &mut configuration)?;
    if !configuration["metadata"]["managedFields"].is_null() {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    kind.check_applied(&mut configuration, live)?;
    Ok(configuration)
}

/// Converts the applied configuration of a Scale to that of the object that it scales.
fn of_scale(kind: &dyn Kind, scale: &Value) -> Result<Value, Status> {
    check_scale(scale)?;
    let mut configuration = json!({"metadata": scale["metadata"], "spec": {}});
    if let Some(replicas) = scale["spec"]["replicas"].as_i64() {
        kind.set_replicas(&mut configuration, replicas)?;
    }
    Ok(configuration)
}
