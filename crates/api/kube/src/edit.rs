//! Edits of an object by a person, who may take minutes while others write to it. The dashboard
//! sends them as a `PATCH` of type [`CONTENT_TYPE`], so they are authorized, admitted and audited
//! like any other patch.
//!
//! An [`Edit`] is applied to the newest version of the object. It's saved if nobody else has
//! changed the same fields, or if the user has reviewed exactly this change. An edit that is
//! already saved changes nothing, so a client can repeat it after a lost response.

mod difference;
mod forms;
mod merge;
#[cfg(test)]
mod tests;

use std::hash::{DefaultHasher, Hash, Hasher};

use pontoon_apiserver::strict_decoding_error;
use pontoon_model::defaults;
use pontoon_model::managed_fields::ValueRules;
use pontoon_model::resource::{Resource, SECRETS};
use pontoon_model::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::content::{self, BodyFormat};
use difference::{Difference, FieldChange, differences};
pub(crate) use forms::Form;

pub(crate) const CONTENT_TYPE: &str = "application/vnd.pontoon.edit+json";

/// The metadata that only the server writes. An edit of these fields has no effect.
const SERVER_METADATA: [&str; 5] =
    ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"];

/// The body of a request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EditRequest {
    /// The object as the user first saw it, in YAML or JSON.
    base: Option<String>,
    change: RequestedChange,
    /// The [`Review::digest`] that the user has confirmed.
    reviewed: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum RequestedChange {
    /// The edited text of `base`.
    Yaml(String),
    Form(Form),
}

/// What the user wants to change.
pub(crate) enum Change {
    /// The edited object.
    Object(Value),
    Form(Form),
}

/// A decoded [`EditRequest`].
pub(crate) struct Edit {
    pub resource: &'static Resource,
    pub base: Option<Value>,
    pub change: Change,
    pub reviewed: Option<String>,
}

/// The result of an edit for one version of the object.
pub(crate) struct Proposal {
    pub object: Value,
    /// What the edit changes in that version.
    own: Vec<Difference>,
    /// What others have changed since the base.
    theirs: Vec<Difference>,
    digest: String,
}

/// The response. `changes` is empty if the edit has been saved, or changes nothing.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Review {
    pub changes: Vec<FieldChange>,
    /// Identifies the changes, including the values that they replace.
    pub digest: String,
}

impl EditRequest {
    pub(crate) fn decode(self, resource: &'static Resource) -> Result<Edit, Status> {
        let base = self.base.map(|text| parse(resource, text)).transpose()?;
        let change = match self.change {
            RequestedChange::Yaml(_) if base.is_none() => {
                return Err(Status::bad_request("an edit of the YAML needs `base`"));
            }
            RequestedChange::Yaml(text) => Change::Object(parse(resource, text)?),
            RequestedChange::Form(form) => Change::Form(form),
        };
        Ok(Edit { resource, base, change, reviewed: self.reviewed })
    }
}

/// Reads an object like the body of an update, without the fields that a user can't write.
fn parse(resource: &'static Resource, text: String) -> Result<Value, Status> {
    let decoded = content::decode(BodyFormat::Yaml, &text.into())?;
    let repeated_keys = decoded.strict_errors(&[]);
    if !repeated_keys.is_empty() {
        return Err(strict_decoding_error(resource, &repeated_keys));
    }

    let mut object = decoded.value;
    defaults::remove_nulls(resource, &mut object);
    content::base64_lines::join(resource, &mut object);
    if resource == SECRETS {
        // This moves `stringData` to `data`, where it can conflict with the changes of others.
        resource.strategy.set_defaults(&mut object);
    }
    let Some(Value::Object(metadata)) = object.get_mut("metadata") else {
        return Err(Status::bad_request("the text must be an object with `metadata`"));
    };
    metadata.retain(|field, _| !SERVER_METADATA.contains(&field.as_str()));
    if let Some(fields) = object.as_object_mut().filter(|_| resource.has_status()) {
        fields.remove("status");
    }
    Ok(object)
}

impl Edit {
    /// Applies the edit to the current version. Where both have changed a field, the edit wins.
    pub(crate) fn propose(
        &self,
        rules: ValueRules<'_>,
        current: &Value,
    ) -> Result<Proposal, Status> {
        let base = self.base.as_ref().unwrap_or(current);
        let mut theirs = differences(rules, base, current);
        let object = match &self.change {
            Change::Object(mine) => merge::three_way(rules, base, mine, current),
            Change::Form(form) => {
                if form.is_independent(base, current) {
                    theirs.clear();
                }
                form.apply(self.resource, base, current)?
            }
        };

        let own = differences(rules, current, &object);
        // The digest only detects accidents. Whoever can send it may write any value.
        let mut hasher = DefaultHasher::new();
        (current.pointer("/metadata/uid"), &own).hash(&mut hasher);
        Ok(Proposal { object, own, theirs, digest: format!("{:016x}", hasher.finish()) })
    }

    /// Whether the proposal can be saved without asking the user.
    pub(crate) fn approves(&self, proposal: &Proposal) -> bool {
        match &self.reviewed {
            Some(digest) => *digest == proposal.digest,
            None => !proposal.own.iter().any(|change| proposal.conflicts_with(change)),
        }
    }
}

impl Proposal {
    pub(crate) fn changes_nothing(&self) -> bool {
        self.own.is_empty()
    }

    fn conflicts_with(&self, change: &Difference) -> bool {
        self.theirs.iter().any(|theirs| theirs.overlaps(change))
    }

    /// `admitted` is the result of a dry run, which has the defaults and the changes of admission.
    /// The digest leaves those out, because some differ each time, such as an allocated port.
    pub(crate) fn review(
        &self,
        resource: &Resource,
        rules: ValueRules<'_>,
        current: &Value,
        admitted: &Value,
    ) -> Review {
        let mut changes = differences(rules, current, admitted);
        changes.retain(|change| !SERVER_METADATA.iter().any(|name| change.is_metadata(name)));
        let changes = changes.iter().map(|it| it.describe(resource, self.conflicts_with(it)));
        Review { changes: changes.collect(), digest: self.digest.clone() }
    }
}
