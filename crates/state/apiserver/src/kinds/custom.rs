//! A served version of a custom resource: its schema prunes, defaults and validates its objects.

use std::sync::Arc;

use pontoon_crd::{Definition, Findings, ScalePaths, Version};
use pontoon_model::managed_fields::MergeRules;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::validate;
use serde_json::Value;

use crate::body::{check_kind, meta_text, object_mut};
use crate::kind::{Kind, Replicas, both, findings};
use crate::merge::merge;
use crate::options::{FieldValidation, Patch, WrittenPart};

/// The cost of CEL that is evaluated without leaving the runtime's thread: a few milliseconds.
const QUICK_COST: u64 = 20_000;

pub(super) struct Custom {
    resource: &'static Resource,
    definition: Arc<Definition>,
    /// The index of the resource's version.
    version: usize,
}

impl Custom {
    /// `None` if the definition no longer has the version.
    pub(super) fn new(resource: &'static Resource, definition: Arc<Definition>) -> Option<Self> {
        let version = definition.versions.iter().position(|one| one.name == resource.version)?;
        Some(Self { resource, definition, version })
    }

    fn version(&self) -> &Version {
        &self.definition.versions[self.version]
    }

    fn scale(&self) -> Result<&ScalePaths, Status> {
        self.version().scale.as_ref().ok_or_else(Status::no_such_path)
    }

    fn validate_metadata(&self, new: &Value, old: Option<&Value>) -> Result<Findings, Status> {
        findings(match old {
            None => validate::create(self.resource, new),
            Some(old) => validate::metadata(self.resource, new, old),
        })
    }
}

impl Kind for Custom {
    fn resource(&self) -> &'static Resource {
        self.resource
    }

    fn check_patch(&self, patch: &Patch) -> Result<(), Status> {
        if !matches!(patch, Patch::Strategic(_)) {
            return Ok(());
        }
        Err(Status::unsupported_media_type(
            "the body of the request was in an unknown format - accepted media types include: \
             application/json-patch+json, application/merge-patch+json, \
             application/apply-patch+yaml",
        ))
    }

    fn needs_resource_version(&self) -> bool {
        true
    }

    fn merge_rules(&self) -> MergeRules<'_> {
        self.version().merge_rules(self.resource)
    }

    fn check_applied(&self, configuration: &mut Value, _: &Value) -> Result<(), Status> {
        self.version().check_applied(configuration).map_err(|why| {
            Status::bad_request(format!(
                "failed to create typed patch object ({}/{}; {}, Kind={}): {why}",
                meta_text(configuration, "namespace"),
                meta_text(configuration, "name"),
                self.resource.api_version(),
                self.resource.kind
            ))
        })
    }

    fn decode(
        &self,
        object: &mut Value,
        _: Option<&Value>,
        _: FieldValidation,
    ) -> Result<Vec<String>, Status> {
        check_kind(self.resource, object)?;
        self.version().prune(object).map_err(|why| {
            let Resource { kind, version, .. } = self.resource;
            Status::bad_request(format!(
                "{kind} in version \"{version}\" cannot be handled as a {kind}: {why}"
            ))
        })
    }

    fn set_defaults(&self, object: &mut Value) {
        self.version().set_defaults(object);
    }

    fn merge(
        &self,
        sub: WrittenPart,
        new: Value,
        old: &Value,
        _: Option<&str>,
    ) -> Result<Value, Status> {
        // Not even labels change with the status.
        let sub = if sub.is_status() { WrittenPart::Status } else { sub };
        let mut merged = merge(self, sub, new, old)?;
        if sub == WrittenPart::Scale {
            // The schema need not declare the field.
            self.version().prepare_stored(&mut merged);
        } else {
            self.set_defaults(&mut merged);
        }
        Ok(merged)
    }

    fn prepare_for_create(&self, object: &mut Value) {
        if self.resource.has_status() && object_mut(object).remove("status").is_some() {
            // The first read would return the default status.
            self.set_defaults(object);
        }
    }

    fn is_new_generation(&self, sub: WrittenPart, new: &Value, old: &Value) -> bool {
        let has_other = |one: &Value, other: &Value| {
            let mut members = one.as_object().into_iter().flatten();
            members.any(|(name, value)| name != "metadata" && other.get(name) != Some(value))
        };
        !sub.is_status() && (has_other(new, old) || has_other(old, new))
    }

    fn validate(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Findings, Status> {
        let found = match old {
            Some(old) if sub.is_status() => self.version().validate_status(new, old),
            _ => self.version().validate(new, old),
        };
        Ok(both(self.validate_metadata(new, old)?, found))
    }

    fn validate_quickly(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Option<Findings>, Status> {
        let of_metadata = self.validate_metadata(new, old)?;
        let found = self.version().validate_within(new, old, sub.is_status(), QUICK_COST);
        Ok(found.map(|found| both(of_metadata, found)))
    }

    fn replicas(&self, object: &Value) -> Result<Replicas, Status> {
        let values = self.scale()?.read(object).map_err(Status::unprocessable)?;
        Ok(Replicas {
            wanted: values.replicas,
            observed: values.status_replicas,
            selector: values.selector,
        })
    }

    fn set_replicas(&self, object: &mut Value, replicas: i64) -> Result<(), Status> {
        self.scale()?.set_replicas(object, replicas).map_err(Status::unprocessable)
    }
}
