//! The kinds of `pontoon_model`. Their unknown fields are stored, and their nulls are not.

use pontoon_crd::Findings;
use pontoon_model::object::TypedSlot;
use pontoon_model::resource::{Admission, NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_model::{defaults, quantity, times, validate};
use serde_json::{Value, json};

use crate::allocation::{families, networks, service};
use crate::body::{check_kind, object_mut};
use crate::error::type_error;
use crate::kind::{Kind, Replicas, both, findings};
use crate::merge::merge;
use crate::options::{FieldValidation, WrittenPart};

pub(super) struct BuiltIn {
    pub(super) resource: &'static Resource,
}

impl Kind for BuiltIn {
    fn resource(&self) -> &'static Resource {
        self.resource
    }

    fn has_plain_status(&self) -> bool {
        !self.resource.admits(Admission::CertificateRequest)
    }

    fn check_applied(&self, configuration: &mut Value, live: &Value) -> Result<(), Status> {
        quantity::canonicalize(self.resource, configuration, Some(live));
        Ok(())
    }

    /// Finding unknown fields costs as much as validation, so they are only sought if they are
    /// errors. Those that the stored object already has are not.
    fn decode(
        &self,
        object: &mut Value,
        stored: Option<&Value>,
        validation: FieldValidation,
    ) -> Result<Vec<String>, Status> {
        check_kind(self.resource, object)?;
        defaults::remove_nulls(self.resource, object);
        quantity::canonicalize(self.resource, object, None);
        times::canonicalize(object);
        if validation != FieldValidation::Strict {
            return Ok(Vec::new());
        }
        let unknown_in = |object: &Value| {
            validate::unknown_fields(self.resource, object).map_err(|e| type_error(&e))
        };
        let mut unknown = unknown_in(object)?;
        if let Some(stored) = stored.filter(|_| !unknown.is_empty()) {
            let stored_unknown = unknown_in(stored)?;
            unknown.retain(|field| !stored_unknown.contains(field));
        }
        Ok(unknown)
    }

    fn set_defaults(&self, object: &mut Value) {
        self.resource.strategy.set_defaults(object);
        pontoon_admission::set_defaults(self.resource, object);
    }

    fn merge(
        &self,
        sub: WrittenPart,
        new: Value,
        old: &Value,
        owners: Option<&str>,
    ) -> Result<Value, Status> {
        let resource = self.resource;
        if sub == WrittenPart::Status {
            // The rest of the object stays, and need not be decoded.
            validate::types(resource, &new).map_err(|e| type_error(&e))?;
        }
        let mut merged = merge(self, sub, new, old)?;
        if sub.changes_annotations() && resource.admits(Admission::Networks) {
            networks::keep_attachments(&mut merged, old);
        }
        if sub.changes_desired_state() {
            if resource.admits(Admission::ServiceAllocation) {
                families::keep_families(&mut merged, old);
            }
            self.set_defaults(&mut merged);
            defaults::remove_default_host_ports(resource, &mut merged, old, owners);
            resource.strategy.prepare_for_update(&mut merged, old);
            if resource.admits(Admission::ServiceAllocation) {
                service::keep_allocations(&mut merged, old);
            }
        } else if sub == WrittenPart::StatusAndMetadata {
            defaults::set_status_defaults(resource, &mut merged);
        }
        quantity::canonicalize(resource, &mut merged, Some(old));
        Ok(merged)
    }

    fn prepare_for_create(&self, object: &mut Value) {
        if self.resource == NAMESPACES {
            // A namespace has its name in a label, and the name may just have been generated.
            self.set_defaults(object);
        }
        self.resource.strategy.prepare_for_create(object);
    }

    /// An empty map is the same as none.
    fn is_new_generation(&self, sub: WrittenPart, new: &Value, old: &Value) -> bool {
        let is_set = |value: &&Value| !value.is_null() && **value != json!({});
        let is_changed = |pointer: &&str| {
            new.pointer(pointer).filter(is_set) != old.pointer(pointer).filter(is_set)
        };
        sub.changes_desired_state()
            && self.resource.has_generation
            && self.resource.counted_changes.iter().any(is_changed)
    }

    fn validate(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Findings, Status> {
        let resource = self.resource;
        let found = findings(match (sub, old) {
            (_, None) => validate::create(resource, new),
            (WrittenPart::Status, _) => Ok(Vec::new()),
            (WrittenPart::StatusAndMetadata | WrittenPart::Approval, Some(old)) => {
                validate::status(resource, new, old)
            }
            (WrittenPart::EphemeralContainers, Some(old)) => {
                validate::ephemeral_containers(new, old)
            }
            (WrittenPart::Resize, Some(old)) => validate::resize(new, old),
            (_, Some(old)) => validate::update(resource, new, old),
        })?;
        if sub != WrittenPart::None {
            return Ok(found);
        }
        Ok(both(found, findings(pontoon_admission::validate(resource, new, old))?))
    }

    /// The CEL in a policy or a webhook's conditions has to be compiled.
    fn validate_quickly(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Option<Findings>, Status> {
        let has_cel = pontoon_admission::RESOURCES.contains(&self.resource);
        (!has_cel).then(|| self.validate(sub, new, old)).transpose()
    }

    fn validate_new(&self, new: &Value) -> Result<(Option<Findings>, TypedSlot), Status> {
        if pontoon_admission::RESOURCES.contains(&self.resource) {
            return Ok((None, TypedSlot::default()));
        }
        let (errors, typed) =
            validate::create_typed(self.resource, new).map_err(|e| type_error(&e))?;
        Ok((Some(findings(Ok(errors))?), typed))
    }

    fn replicas(&self, object: &Value) -> Result<Replicas, Status> {
        let selector = (self.resource.pod_selector)(&object["spec"]["selector"]);
        Ok(Replicas {
            wanted: Some(object["spec"]["replicas"].as_i64().unwrap_or(0)),
            observed: object["status"]["replicas"].as_i64().unwrap_or(0),
            selector: selector.unwrap_or_default().to_string(),
        })
    }

    fn set_replicas(&self, object: &mut Value, replicas: i64) -> Result<(), Status> {
        object_mut(&mut object["spec"]).insert("replicas".to_owned(), json!(replicas));
        Ok(())
    }
}
