//! A request as webhooks and policies see it, and what they have to say besides its result.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_model::resource::{NAMESPACES, Resource};
use pontoon_model::status::{Status, StatusCause};
use pontoon_rbac::Identity;
use serde_json::{Map, Value, json};

/// The most bytes of an audit annotation's value.
const MAX_ANNOTATION_BYTES: usize = 10 << 10;

/// What a request does. A patch or an apply is a create or an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Create,
    Update,
    Delete,
    /// `exec`, `attach`, `portforward` and `proxy`. Their options are the object.
    Connect,
}

impl Operation {
    /// The name in rules and reviews.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// A request without its objects.
#[derive(Clone, Debug)]
pub struct Attributes {
    /// In the version that the request names.
    pub resource: &'static Resource,
    /// Empty for the object itself. It decides the kind of the objects, such as `Scale`.
    pub subresource: String,
    /// `None` for an object of the whole cluster, even a Namespace.
    pub namespace: Option<String>,
    /// Empty until a name is generated.
    pub name: String,
    pub operation: Operation,
    pub user: Identity,
    pub dry_run: bool,
    /// The `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for a connection.
    pub options: Value,
}

impl Attributes {
    /// Whether the objects are of the resource's kind, and not a `Scale`, say.
    pub fn has_own_kind(&self) -> bool {
        let subresource = self.resource.subresource(&self.subresource);
        subresource.is_none_or(|subresource| subresource.kind == self.resource.kind)
    }

    /// The namespace in the request's path, which for a Namespace is its name.
    pub(crate) fn path_namespace(&self) -> &str {
        match &self.namespace {
            Some(namespace) => namespace,
            None if self.resource == NAMESPACES => &self.name,
            None => "",
        }
    }

    /// 403 for this reason.
    pub fn forbidden(&self, why: &str) -> Status {
        let name = if self.name.is_empty() { "Unknown" } else { &self.name };
        Status::forbidden(self.resource, name, why)
    }

    /// The same with the message as its cause, which is all that `kubectl` shows of a 422.
    pub(crate) fn forbidden_by_policy(&self, message: String) -> Status {
        let mut status = self.forbidden(&message);
        let cause = StatusCause { reason: String::new(), message, field: String::new() };
        status.details.get_or_insert_default().causes.push(cause);
        status
    }

    /// The kind of the objects in this version of the resource.
    fn kind_in(&self, resource: &Resource) -> Value {
        match resource.subresource(&self.subresource).filter(|_| !self.has_own_kind()) {
            Some(sub) => json!({"group": sub.group, "version": sub.version, "kind": sub.kind}),
            None => {
                json!({"group": resource.group, "version": resource.version, "kind": resource.kind})
            }
        }
    }
}

/// A request in the version that a rule has matched. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Request {
    pub attributes: Arc<Attributes>,
    /// The version of the objects.
    pub resource: &'static Resource,
    /// `None` for a deletion.
    pub object: Option<Arc<Value>>,
    /// `None` for a creation and a connection.
    pub old: Option<Arc<Value>>,
}

impl Request {
    /// The members of an `AdmissionRequest`, without its uid and its objects.
    pub(crate) fn members(&self) -> Value {
        let attributes = &*self.attributes;
        let names =
            |r: &Resource| json!({"group": r.group, "version": r.version, "resource": r.plural});
        let mut members = json!({
            "kind": attributes.kind_in(self.resource),
            "resource": names(self.resource),
            "requestKind": attributes.kind_in(attributes.resource),
            "requestResource": names(attributes.resource),
            "operation": attributes.operation.name(),
            "userInfo": user_info(&attributes.user),
            "dryRun": attributes.dry_run,
            "options": attributes.options,
        });
        let texts = [
            ("subResource", attributes.subresource.as_str()),
            ("requestSubResource", attributes.subresource.as_str()),
            ("name", attributes.name.as_str()),
            ("namespace", attributes.path_namespace()),
        ];
        for (member, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            members[member] = text.into();
        }
        members
    }
}

fn user_info(user: &Identity) -> Value {
    let members = [
        ("username", (!user.user.is_empty()).then(|| json!(user.user))),
        ("uid", (!user.uid.is_empty()).then(|| json!(user.uid))),
        ("groups", (!user.groups.is_empty()).then(|| json!(user.groups))),
        ("extra", (!user.extra.is_empty()).then(|| json!(user.extra))),
    ];
    let present = members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(present.collect::<Map<_, _>>())
}

/// What admission has to say about a request, whether it is refused or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// For the client.
    pub warnings: Vec<String>,
    /// The annotations of the request's event in the audit log.
    pub audit: BTreeMap<String, String>,
}

/// As much of the text as an audit annotation takes.
pub(crate) fn annotation_value(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_ANNOTATION_BYTES)]
}
