//! The admission chain of a create or an update. Its stages, in order:
//!
//! 1. [`Chain::decode`], then the kind's defaults and `managedFields`.
//! 2. [`Chain::mutate_new`] or [`Chain::mutate_update`]: built-in mutation, then the plugins.
//! 3. [`Chain::validate`]: what only the server sets, then the kind's validation.
//! 4. [`Chain::check`]: the built-in checks, with Pod Security.
//! 5. [`Chain::approve`]: the plugins, once the object has its addresses.
//!
//! Quotas come last, in the transaction.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_crd::Findings;
use pontoon_model::object::{Object, TypedSlot};
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::{bookkeeping, validate};
use pontoon_store::Read;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::admission::caller::Caller;
use crate::admission::interception::{Interception, NotStored};
use crate::admission::plugin::BuiltInMutation;
use crate::admission::steps::{self, Subject};
use crate::body::{check_depth, meta_text, metadata_mut, strict_decoding_error};
use crate::error::{mutation_error, type_error};
use crate::held::may_hold;
use crate::kind::{Kind, scale_of};
use crate::kinds::kind_of;
use crate::object_ref::ObjectRef;
use crate::options::{FieldValidation, WriteOptions, WrittenPart};
use crate::storage::Storage;

/// The validations that run on threads of their own. More would take the cores from the store.
static SLOW_VALIDATIONS: Semaphore = Semaphore::const_new(2);

/// The chain of one request.
pub(crate) struct Chain<'c> {
    storage: &'c Storage,
    caller: &'c Caller,
    pub(crate) kind: Arc<dyn Kind>,
    pub(crate) sub: WrittenPart,
    pub(crate) options: &'c WriteOptions,
    plugins: Option<Interception<'c>>,
}

impl<'c> Chain<'c> {
    /// The chain of a write to this part of an object. The name in `target` is not used.
    pub(crate) fn new(
        storage: &'c Storage,
        caller: &'c Caller,
        target: ObjectRef<'c>,
        operation: Operation,
        sub: WrittenPart,
        options: &'c WriteOptions,
    ) -> Result<Self, Status> {
        let kind = kind_of(storage, target.resource)?;
        let plugins =
            caller.interception(target, sub.name(), operation, || options.to_value(operation));
        Ok(Self { storage, caller, kind, sub, options, plugins })
    }

    pub(crate) fn resource(&self) -> &'static Resource {
        self.kind.resource()
    }

    pub(crate) fn is_intercepted(&self) -> bool {
        self.plugins.is_some()
    }

    /// How the object is read first. A plugin is not asked about a version that may be stale.
    pub(crate) fn first_read(&self) -> Read {
        if self.is_intercepted() { Read::Linearizable } else { Read::Local }
    }

    /// Decodes what the client has sent, with its `fieldValidation`. `stored` is the object that a
    /// patch was applied to.
    pub(crate) fn decode(&self, object: &mut Value, stored: Option<&Value>) -> Result<(), Status> {
        let validation = self.options.field_validation;
        let unknown = self.kind.decode(object, stored, validation)?;
        let unknown = unknown.iter().map(|field| format!("unknown field \"{field}\""));
        let errors: Vec<_> = self.options.decoding_errors.iter().cloned().chain(unknown).collect();
        match validation {
            FieldValidation::Strict if !errors.is_empty() => {
                return Err(strict_decoding_error(self.resource(), &errors));
            }
            FieldValidation::Warn => self.warn(errors),
            FieldValidation::Strict | FieldValidation::Ignore => {}
        }
        Ok(())
    }

    /// Whether the client doesn't see the bookkeeping in what it writes. A Scale has none.
    pub(crate) fn hides_bookkeeping(&self) -> bool {
        self.caller.hides_bookkeeping && self.sub != WrittenPart::Scale
    }

    /// Removes the bookkeeping that such a client has sent, with a warning. It's usually from a
    /// manifest that was exported before the API hid it.
    pub(crate) fn ignore_bookkeeping(&self, sent: &mut Value) {
        if !self.hides_bookkeeping() {
            return;
        }
        let warning = |name: &str| {
            format!(
                "metadata.annotations[{name}] is ignored, because Pontoon manages it. Remove it \
                 from your manifest"
            )
        };
        self.warn(bookkeeping::remove(sent).into_iter().map(warning).collect());
    }

    /// Mutates a new object, which has neither a uid nor a generated name yet.
    pub(crate) async fn mutate_new(&self, object: &mut Value) -> Result<(), Status> {
        let built_in = Mutation { chain: self, is_new: true };
        built_in.reinvoke(object).await?;
        let Some(plugins) = &self.plugins else { return Ok(()) };
        validate::types(self.resource(), object).map_err(|e| type_error(&e))?;
        let name = meta_text(object, "name").to_owned();
        plugins.mutate(&name, Some(&mut *object), None, &built_in).await?;
        built_in.decode(object)?;
        self.kind.set_defaults(object);
        Ok(())
    }

    /// Lets the plugins mutate the next version of an object. Returns what has to be merged again,
    /// because they must change no more than the client could: the object, or its Scale.
    pub(crate) async fn mutate_update(&self, mut new: Value, old: &Value) -> Result<Value, Status> {
        let Some(plugins) = &self.plugins else { return Ok(new) };
        let name = meta_text(old, "name");
        if self.sub == WrittenPart::Scale {
            let (mut new, old) = (scale_of(&*self.kind, &new)?, scale_of(&*self.kind, old)?);
            let built_in = NotStored { kind: "Scale" };
            plugins.mutate(name, Some(&mut new), Some(&old), &built_in).await?;
            built_in.set_defaults(&mut new)?;
            return Ok(new);
        }
        validate::types(self.resource(), &new).map_err(|e| type_error(&e))?;
        let built_in = Mutation { chain: self, is_new: false };
        plugins.mutate(name, Some(&mut new), Some(old), &built_in).await?;
        built_in.decode(&mut new)?;
        Ok(new)
    }

    /// Sets what neither clients nor plugins can choose, and validates the object. Returns what
    /// was decoded of a new object.
    pub(crate) async fn validate(
        &self,
        new: &mut Value,
        old: Option<&Value>,
    ) -> Result<TypedSlot, Status> {
        let name = meta_text(new, "name").to_owned();
        steps::complete(&self.subject(&name, old, None), new)?;
        let (found, typed) = match old {
            None => self.kind.validate_new(new)?,
            Some(_) => (self.kind.validate_quickly(self.sub, new, old)?, TypedSlot::default()),
        };
        let found = match found {
            Some(found) => found,
            None => may_hold(self.validate_slowly(new.clone(), old.cloned())).await?,
        };
        self.warn(found.warnings);
        if found.causes.is_empty() {
            return Ok(typed);
        }
        Err(Status::invalid(self.resource(), &name, found.causes))
    }

    /// Validates on another thread, so that the runtime's are free for other requests.
    async fn validate_slowly(&self, new: Value, old: Option<Value>) -> Result<Findings, Status> {
        let permit = SLOW_VALIDATIONS.acquire().await.expect("the semaphore is never closed");
        let (kind, sub) = (Arc::clone(&self.kind), self.sub);
        let validation = tokio::task::spawn_blocking(move || {
            // The thread goes on if the client leaves.
            let _permit = permit;
            kind.validate(sub, &new, old.as_ref())
        });
        validation.await.map_err(|e| Status::internal(format!("validate the object: {e}")))?
    }

    /// Runs the built-in checks on a valid object. `namespace` is that of a new object.
    pub(crate) async fn check(
        &self,
        new: &Value,
        old: Option<&Value>,
        namespace: Option<&Object>,
    ) -> Result<(), Status> {
        steps::check(&self.subject(meta_text(new, "name"), old, namespace), new).await
    }

    /// Asks the plugins about the object as it will be stored.
    pub(crate) async fn approve(&self, new: &Value, old: Option<&Value>) -> Result<(), Status> {
        let Some(plugins) = &self.plugins else { return Ok(()) };
        let name = meta_text(new, "name");
        match old {
            Some(old) if self.sub == WrittenPart::Scale => {
                let (new, old) = (scale_of(&*self.kind, new)?, scale_of(&*self.kind, old)?);
                plugins.validate(name, Some(&new), Some(&old)).await
            }
            _ => plugins.validate(name, Some(new), old).await,
        }
    }

    fn subject<'s>(
        &'s self,
        name: &'s str,
        old: Option<&'s Value>,
        namespace: Option<&'s Object>,
    ) -> Subject<'s> {
        let (resource, sub) = (self.resource(), self.sub);
        Subject { storage: self.storage, caller: self.caller, resource, sub, name, old, namespace }
    }

    fn warn(&self, warnings: Vec<String>) {
        if let Some(client) = self.caller.client() {
            warnings.into_iter().for_each(|warning| client.warn(warning));
        }
    }
}

/// What errors call a new object that may have no name yet.
pub(crate) fn name_or_prefix(object: &Value) -> &str {
    match meta_text(object, "name") {
        "" => meta_text(object, "generateName"),
        name => name,
    }
}

/// The built-in mutation of an object that is to be stored.
struct Mutation<'m> {
    chain: &'m Chain<'m>,
    is_new: bool,
}

impl Mutation<'_> {
    /// Decodes what a plugin has made. It cannot say who owns the fields.
    fn decode(&self, object: &mut Value) -> Result<(), Status> {
        check_depth(object)
            .and_then(|()| self.chain.kind.decode(object, None, FieldValidation::Ignore))
            .map_err(|status| mutation_error(&status))?;
        metadata_mut(object).remove("managedFields");
        Ok(())
    }
}

impl BuiltInMutation for Mutation<'_> {
    fn set_defaults(&self, object: &mut Value) -> Result<(), Status> {
        self.decode(object)?;
        let types = validate::types(self.chain.resource(), object);
        types.map_err(|wrong| mutation_error(&type_error(&wrong)))?;
        self.chain.kind.set_defaults(object);
        Ok(())
    }

    fn reinvoke<'a>(&'a self, object: &'a mut Value) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if !self.is_new {
                return Ok(());
            }
            let name = name_or_prefix(object).to_owned();
            steps::mutate(&self.chain.subject(&name, None, None), object).await
        })
    }
}
