//! Custom objects in whatever version they are stored. The garbage collector changes their
//! finalizers and owners so: that needs neither a schema nor a conversion.

use pontoon_crd::Findings;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::{defaults, validate};
use serde_json::Value;

use crate::body::metadata_mut;
use crate::kind::{Kind, findings};
use crate::merge::copy;
use crate::options::{FieldValidation, Patch, WrittenPart};

pub(super) struct Unversioned(pub(super) &'static Resource);

impl Unversioned {
    fn refusal(&self) -> Status {
        Status::bad_request(format!("without a version, {} take only merge patches", self.0))
    }
}

impl Kind for Unversioned {
    fn resource(&self) -> &'static Resource {
        self.0
    }

    fn check_patch(&self, patch: &Patch) -> Result<(), Status> {
        if matches!(patch, Patch::Merge(_)) { Ok(()) } else { Err(self.refusal()) }
    }

    fn decode(
        &self,
        object: &mut Value,
        stored: Option<&Value>,
        _: FieldValidation,
    ) -> Result<Vec<String>, Status> {
        stored.ok_or_else(|| self.refusal())?;
        defaults::remove_nulls(self.0, object);
        Ok(Vec::new())
    }

    fn merge(
        &self,
        _: WrittenPart,
        new: Value,
        old: &Value,
        _: Option<&str>,
    ) -> Result<Value, Status> {
        let mut merged = old.clone();
        for field in ["finalizers", "ownerReferences"] {
            copy(metadata_mut(&mut merged), new["metadata"].as_object(), field);
        }
        Ok(merged)
    }

    fn validate(
        &self,
        _: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Findings, Status> {
        findings(validate::metadata(self.0, new, old.ok_or_else(|| self.refusal())?))
    }
}
