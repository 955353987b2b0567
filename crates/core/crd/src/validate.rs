//! Validates a custom resource, in kube-apiserver's order: the schema, the paths of `/scale`,
//! embedded resources, the keys of lists, and rules.
//!
//! An update is not blamed for a value that it leaves as it is ("ratcheting"). Otherwise an object
//! that a stricter schema has made invalid could not even lose its finalizers.

pub(crate) mod field_path;
mod lists;
mod numbers;
mod pairs;
mod rules;
mod values;

use std::cell::Cell;

use pontoon_cel::{Budget, OBJECT_COST};
use pontoon_model::validate::FieldPath;
use serde_json::Value;

use crate::causes::{Causes, Findings, line, shorten};
use crate::metadata;
use crate::scale::ScalePaths;
use crate::schema::Schema;

/// A write to validate.
pub(crate) struct Write<'w> {
    pub(crate) schema: &'w Schema,
    pub(crate) scale: Option<&'w ScalePaths>,
    pub(crate) new: &'w Value,
    pub(crate) old: Option<&'w Value>,
    /// Whether it changes only the status.
    pub(crate) is_status: bool,
    /// If not, the first use of a pattern or rule exceeds any cost.
    pub(crate) may_compile: bool,
}

impl Write<'_> {
    /// `cost` limits the checks of the schema, and again the rules. The error has the findings up
    /// to where it ran out, with a cause that says so.
    pub(crate) fn check(&self, cost: u64) -> Result<Findings, Findings> {
        let &Self { schema, new, old, may_compile, .. } = self;
        let findings = |causes: Causes, warnings| Findings { causes: causes.into_vec(), warnings };
        let mut causes = self.check_values(cost).map_err(|causes| findings(causes, Vec::new()))?;
        let duplicates = lists::check(schema, new);
        if !duplicates.is_empty() && old.is_none_or(|old| lists::check(schema, old).is_empty()) {
            causes.append(duplicates);
        }
        if schema.contains.rules && causes.prevent_rules() {
            let why = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            causes.invalid(FieldPath::WHOLE, &Value::Null, why);
            return Ok(findings(causes, Vec::new()));
        }
        let outcome =
            rules::check(schema, new, old, &FieldPath::WHOLE, &Budget::new(cost), may_compile);
        causes.append(outcome.errors);
        let mut warnings: Vec<String> = outcome.ratcheted.into_vec().iter().map(line).collect();
        if causes.is_empty() {
            warnings.extend(metadata::finalizer_warnings(new, old));
        }
        let findings = findings(causes, warnings);
        if outcome.is_over_budget { Err(findings) } else { Ok(findings) }
    }

    fn check_values(&self, cost: u64) -> Result<Causes, Causes> {
        let &Self { schema, scale, new, old, is_status, may_compile } = self;
        let cost = &Cell::new(cost);
        let mut causes = match (schema.property("status"), new.get("status")) {
            _ if !is_status => values::check(schema, new, old, "", cost, may_compile)?,
            (Some(schema), Some(status)) => values::check(
                schema,
                status,
                old.and_then(|old| old.get("status")),
                "status",
                cost,
                may_compile,
            )?,
            _ => Causes::default(),
        };
        if let Some(scale) = scale {
            if !is_status {
                scale.check_spec(new, &mut causes);
            }
            scale.check_status(new, &mut causes);
        }
        if !is_status {
            pairs::each_part(schema, new, &FieldPath::WHOLE, |schema, part, at| {
                embedded_resources(schema, part, at, &mut causes);
            });
        }
        Ok(causes)
    }
}

/// What the validation of all defaults of a CRD may take: as much as that of one object.
pub(crate) struct DefaultsBudget {
    checks: Cell<u64>,
    rules: Budget,
}

impl DefaultsBudget {
    pub(crate) fn new() -> Self {
        Self { checks: Cell::new(OBJECT_COST), rules: Budget::new(OBJECT_COST) }
    }

    /// Whether the CRD has been refused. No more defaults should be checked then.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.checks.get() == 0
    }
}

/// Validates the default of a schema, which is at `at` in the CRD.
pub(crate) fn default_value(
    schema: &Schema,
    value: &Value,
    at: &FieldPath<'_>,
    budget: &DefaultsBudget,
) -> Causes {
    let mut causes = Causes::default();
    embedded_resources(schema, value, at, &mut causes);
    if causes.is_empty() {
        match values::check(schema, value, None, &shorten(at), &budget.checks, true) {
            Ok(found) => causes = found,
            Err(_) => {
                let why = format!("the defaults of all versions need {OBJECT_COST} or more checks");
                causes.forbidden(at, &why);
            }
        }
    }
    // It must be valid both if it stays and if it is new.
    for old in [Some(value), None] {
        if causes.is_empty() {
            let outcome = rules::check(schema, value, old, at, &budget.rules, true);
            causes.append(outcome.errors);
            causes.append(outcome.ratcheted);
        }
    }
    causes
}

fn embedded_resources(schema: &Schema, value: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    if !schema.contains.embedded_resources {
        return;
    }
    if let (true, Value::Object(resource)) = (schema.is_resource, value) {
        metadata::check_embedded(resource, at, causes);
    }
    pairs::each_part(schema, value, at, |schema, part, at| {
        embedded_resources(schema, part, at, causes);
    });
}
