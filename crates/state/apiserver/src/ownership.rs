//! Keeps `managedFields` up to date: who owns which fields of an object.

use std::borrow::Cow;

use pontoon_model::managed_fields::{
    FieldManager, MergeRules, SentManagedFields, after_create, after_update, differ_only_in_times,
};
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::clock;
use crate::error::object_error;
use crate::kind::Kind;
use crate::options::{WriteOptions, WrittenPart};

/// Where the `managedFields` of a written object come from.
pub(crate) enum Ownership<'o> {
    /// This manager owns the fields that the write sets or changes. `sent` are the `managedFields`
    /// in an update.
    ChangedBy { manager: &'o str, sent: Option<Cow<'o, Value>> },
    /// The `managedFields` are these, as JSON; `None` if the object has none.
    Determined(Option<String>),
}

/// The stored version of an object, decoded once for each attempt to change it.
pub(crate) struct StoredVersion {
    /// The object without `managedFields`.
    pub(crate) value: Value,
    /// Its `managedFields` as JSON; `None` if the object has none.
    pub(crate) managed_fields: Option<String>,
}

impl StoredVersion {
    pub(crate) fn decode(current: &Object) -> Result<Self, Status> {
        let (value, managed_fields) =
            current.value_and_managed_fields().map_err(|e| object_error(&e))?;
        Ok(Self { value, managed_fields })
    }

    /// The `managedFields` to store with `new`. A write that changes nothing, perhaps because a
    /// plugin undoes what the client asks for, does not renew their times either.
    pub(crate) fn keep_times(&self, owners: Option<String>, new: &Value) -> Option<String> {
        match (&self.managed_fields, owners) {
            (Some(before), Some(after))
                if *before != after
                    && self.value == *new
                    && differ_only_in_times(before, &after) =>
            {
                Some(before.clone())
            }
            (_, after) => after,
        }
    }
}

impl<'o> Ownership<'o> {
    /// The ownership of a new object.
    pub(crate) fn of_new(options: &'o WriteOptions) -> Self {
        match &options.field_manager {
            Some(manager) => Self::ChangedBy { manager, sent: None },
            None => Self::Determined(None),
        }
    }

    /// The ownership of an update with these `managedFields`.
    pub(crate) fn changed_by(options: &'o WriteOptions, sent: Option<Cow<'o, Value>>) -> Self {
        Self::ChangedBy { manager: options.manager(), sent }
    }

    /// The `managedFields` that say who has written the fields of an update, as far as is known
    /// before it.
    pub(crate) fn owners<'s>(&'s self, stored: &'s StoredVersion) -> Option<&'s str> {
        match self {
            Self::ChangedBy { .. } => stored.managed_fields.as_deref(),
            Self::Determined(managed_fields) => managed_fields.as_deref(),
        }
    }

    /// The `managedFields` of a new object. `sent` are those in the request.
    pub(crate) fn after_create(
        self,
        rules: MergeRules<'_>,
        sent: &SentManagedFields,
        object: &Value,
    ) -> Option<String> {
        match self {
            Self::ChangedBy { manager, .. } => {
                let sent = match sent {
                    SentManagedFields::Replace(sent) => Some(sent.as_str()),
                    SentManagedFields::Keep | SentManagedFields::Reset => None,
                };
                let now = clock::now();
                after_create(rules, writer(manager, WrittenPart::None, &now), sent, object)
            }
            Self::Determined(managed_fields) => managed_fields,
        }
    }

    /// The `managedFields` after a write to this part of an object. `new` is the next version,
    /// without any.
    pub(crate) fn after_change(
        &self,
        kind: &dyn Kind,
        sub: WrittenPart,
        stored: &StoredVersion,
        new: &Value,
    ) -> Option<String> {
        let (old, before) = (&stored.value, stored.managed_fields.as_deref());
        match self {
            Self::ChangedBy { manager, sent } => {
                // They can only be changed together with the object itself.
                let sent = sent.as_deref().filter(|_| sub == WrittenPart::None);
                let sent = SentManagedFields::read(sent, before);
                let before = match &sent {
                    SentManagedFields::Keep => before,
                    SentManagedFields::Reset => None,
                    SentManagedFields::Replace(sent) => Some(sent.as_str()),
                }?;
                let now = clock::now();
                after_update(kind.merge_rules(), writer(manager, sub, &now), before, old, new)
            }
            Self::Determined(after) => after.clone(),
        }
    }
}

/// The manager of a write to this part of an object.
pub(crate) fn writer<'w>(manager: &'w str, sub: WrittenPart, now: &'w str) -> FieldManager<'w> {
    FieldManager { manager, subresource: sub.name(), now }
}
