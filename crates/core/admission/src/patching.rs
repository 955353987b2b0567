//! What mutating webhooks and policies share: the object that they patch, and who is called twice.

use std::collections::BTreeMap;

use pontoon_model::patch;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::{Map, Value};

use crate::request::Request;
use crate::webhook::Webhook;

/// The parts that Go writes even if they are empty, as the pointer to their parent and their name.
/// Objects are stored here as they were sent, but patches by hand assume Go's JSON.
fn go_members(resource: &Resource) -> Vec<(String, &'static str)> {
    let mut members = Vec::new();
    if resource.has_status() && !resource.is_custom {
        members.extend([(String::new(), "spec"), (String::new(), "status")]);
    }
    let mut template = resource.pod_spec.unwrap_or_default();
    while let Some(parent) = template.strip_suffix(".spec") {
        members.push((format!("/{}", parent.replace('.', "/")), "metadata"));
        template = parent.rsplit_once('.').map_or("", |(outer, _)| outer);
    }
    members
}

/// Adds the empty parts that Go would have written, and returns them.
fn add_go_members(request: &Request, object: &mut Value) -> Vec<(String, &'static str)> {
    let has_own_kind = request.attributes.has_own_kind();
    let mut members = if has_own_kind { go_members(request.resource) } else { Vec::new() };
    members.retain(|(parent, name)| match object.pointer_mut(parent) {
        Some(Value::Object(parent)) if !parent.contains_key(*name) => {
            parent.insert((*name).to_owned(), Value::Object(Map::new()));
            true
        }
        _ => false,
    });
    members
}

/// The request with the empty parts that Go would have written in its object.
pub fn with_go_members(request: &Request) -> Request {
    let mut complete = request.clone();
    let Some(object) = &mut complete.object else { return complete };
    let lacks = |(parent, name): &(String, &str)| {
        object.pointer(parent).is_some_and(|parent| parent.get(name).is_none())
    };
    if go_members(request.resource).iter().any(lacks) {
        add_go_members(request, std::sync::Arc::make_mut(object));
    }
    complete
}

/// The object after a change that sees it as Go writes it. Parts that stay empty are not kept.
pub(crate) fn changed<E>(
    request: &Request,
    object: &Value,
    change: impl FnOnce(&mut Value) -> Result<(), E>,
) -> Result<Value, E> {
    let mut object = object.clone();
    let added = add_go_members(request, &mut object);
    change(&mut object)?;
    for (parent, name) in added {
        if let Some(Value::Object(parent)) = object.pointer_mut(&parent)
            && parent.get(name).and_then(Value::as_object).is_some_and(Map::is_empty)
        {
            parent.remove(name);
        }
    }
    Ok(object)
}

/// Whether a changed object still says that it is of the same kind.
pub(crate) fn has_same_kind(new: &Value, old: &Value) -> bool {
    new.is_object() && ["apiVersion", "kind"].iter().all(|name| new.get(name) == old.get(name))
}

/// The object of the request with a webhook's patch.
///
/// # Errors
/// 500 if the patch does not apply, whatever the failure policy is.
pub fn apply_webhook_patch(
    webhook: &Webhook,
    request: &Request,
    patch: &Value,
) -> Result<Value, Status> {
    let failed =
        |why: &str| Status::internal(format!("admission webhook {:?} {why}", webhook.name));
    let object = request.object.as_deref().ok_or_else(|| {
        failed("attempted to modify the object, which is not supported for this operation")
    })?;
    let patched = changed(request, object, |object| patch::json(object, patch))
        .map_err(|error| failed(&format!("returned a patch that does not apply: {error}")))?;
    if !has_same_kind(&patched, object) {
        return Err(failed("attempted to change the kind of the object"));
    }
    Ok(patched)
}

/// Decides who is called in the second round: those who ask for it, were called in the first, and
/// have not seen the object as it is now. There is no third.
#[derive(Debug, Default)]
pub struct Reinvocation {
    is_second_round: bool,
    changes: usize,
    /// How many changes there had been after each call of the first round.
    seen: BTreeMap<String, usize>,
}

impl Reinvocation {
    /// 0 or 1.
    pub fn round(&self) -> u8 {
        self.is_second_round.into()
    }

    /// Whether the webhook or policy with this key is called in this round, if it matches.
    pub fn is_due(&self, key: &str) -> bool {
        !self.is_second_round || self.seen.get(key).is_some_and(|seen| *seen < self.changes)
    }

    /// Notes a change of the object, by anybody.
    pub fn note_change(&mut self) {
        self.changes += 1;
    }

    /// Notes the end of a call with `reinvocationPolicy: IfNeeded`, after its own changes.
    pub fn note_call(&mut self, key: String) {
        self.seen.insert(key, self.changes);
    }

    /// Ends the first round, and returns whether the second is needed.
    pub fn begin_second_round(&mut self) -> bool {
        self.is_second_round = true;
        self.changes > 0
    }
}
