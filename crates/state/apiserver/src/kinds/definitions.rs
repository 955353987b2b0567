//! CustomResourceDefinitions themselves: a built-in kind whose rules are in `pontoon_crd`.

use pontoon_crd::Findings;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::Value;

use super::built_in::BuiltIn;
use crate::kind::{Kind, both};
use crate::options::{FieldValidation, WrittenPart};

pub(super) struct Definitions(pub(super) BuiltIn);

impl Kind for Definitions {
    fn resource(&self) -> &'static Resource {
        self.0.resource
    }

    fn needs_resource_version(&self) -> bool {
        true
    }

    fn decode(
        &self,
        object: &mut Value,
        stored: Option<&Value>,
        validation: FieldValidation,
    ) -> Result<Vec<String>, Status> {
        self.0.decode(object, stored, validation)
    }

    fn set_defaults(&self, object: &mut Value) {
        pontoon_crd::set_defaults(object);
    }

    fn merge(
        &self,
        sub: WrittenPart,
        new: Value,
        old: &Value,
        owners: Option<&str>,
    ) -> Result<Value, Status> {
        let mut merged = self.0.merge(sub, new, old, owners)?;
        if sub == WrittenPart::None {
            self.set_defaults(&mut merged);
            pontoon_crd::prepare_for_update(&mut merged, old);
        }
        Ok(merged)
    }

    fn prepare_for_create(&self, object: &mut Value) {
        self.0.prepare_for_create(object);
        pontoon_crd::prepare_for_create(object);
    }

    fn is_new_generation(&self, sub: WrittenPart, new: &Value, old: &Value) -> bool {
        self.0.is_new_generation(sub, new, old)
    }

    fn validate(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Findings, Status> {
        let of_metadata = self.0.validate(sub, new, old)?;
        let found = match sub.is_status() {
            true => pontoon_crd::validate_status(new),
            false => pontoon_crd::validate(new, old),
        };
        Ok(both(of_metadata, found))
    }

    /// The schemas and rules of a large definition take a good part of a second to compile.
    fn validate_quickly(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Option<Findings>, Status> {
        sub.is_status().then(|| self.validate(sub, new, old)).transpose()
    }
}
