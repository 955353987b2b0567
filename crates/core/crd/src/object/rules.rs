//! Checks that the defaults of a structural schema are valid, and that its rules compile.

use pontoon_cel::Program;
use pontoon_model::validate::FieldPath;
use serde_json::{Value, json};

use super::patterns::PatternStates;
use crate::causes::{Causes, aggregate, line, shorten};
use crate::json::{list, text};
use crate::metadata;
use crate::prune::prune;
use crate::rule::Rule;
use crate::schema::{RESOURCE_FIELDS, Schema, VALIDATIONS};
use crate::validate::{self, DefaultsBudget, field_path};

const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Like kube-apiserver, this does not look at the defaults of maps' values.
pub(super) fn check_defaults(root: &Schema, at: &FieldPath<'_>, budget: &DefaultsBudget) -> Causes {
    let mut causes = Causes::default();
    defaults(root, None, at, budget, &mut causes);
    causes
}

/// Makes a resource that has a value in one of the fields that all resources have.
type Enclose<'e> = &'e dyn Fn(Value) -> Value;

fn defaults(
    schema: &Schema,
    enclose: Option<Enclose<'_>>,
    at: &FieldPath<'_>,
    budget: &DefaultsBudget,
    causes: &mut Causes,
) {
    if !schema.contains.defaults || causes.is_full() || budget.is_exceeded() {
        return;
    }
    if let Some(default) = &schema.default {
        check_default(schema, &default.value, enclose, &at.child("default"), budget, causes);
    }
    if let Some(items) = &schema.items {
        let in_list =
            |item: Value| enclose.map(|enclose| enclose(json!([item]))).unwrap_or_default();
        defaults(
            items,
            enclose.map(|_| &in_list as Enclose<'_>),
            &at.child("items"),
            budget,
            causes,
        );
    }
    for (name, property) in &schema.properties {
        let in_object = |value: Value| {
            let mut object = json!({"apiVersion": "validation/v1", "kind": "Validation"});
            match enclose {
                Some(enclose) => return enclose(json!({&**name: value})),
                None => object[&**name] = value,
            }
            object
        };
        let is_enclosed =
            enclose.is_some() || (schema.is_resource && RESOURCE_FIELDS.contains(&&**name));
        let enclose = is_enclosed.then_some(&in_object as Enclose<'_>);
        defaults(property, enclose, &at.child("properties").key(name), budget, causes);
    }
}

fn check_default(
    schema: &Schema,
    default: &Value,
    enclose: Option<Enclose<'_>>,
    at: &FieldPath<'_>,
    budget: &DefaultsBudget,
    causes: &mut Causes,
) {
    if let Some(enclose) = enclose {
        if let Some(fault) = resource_fault(enclose(default.clone())) {
            return causes.invalid(at, default, &format!("must result in valid metadata: {fault}"));
        }
    } else {
        let pruned = prune(schema, &mut default.clone(), at);
        // Those of embedded metadata are dropped silently.
        if pruned.unknown.iter().any(|path| !path.contains(".metadata.")) {
            causes.invalid(at, default, "must not have unknown fields");
        }
        if let Some(malformed) = pruned.malformed {
            return causes.invalid(&malformed.field, default, malformed.why());
        }
    }
    causes.append(validate::default_value(schema, default, at, budget));
}

/// What is wrong with the `apiVersion`, `kind` and `metadata` of a resource.
fn resource_fault(mut resource: Value) -> Option<String> {
    let schema = Schema { is_resource: true, ..Schema::default() };
    if let Some(malformed) = prune(&schema, &mut resource, &FieldPath::WHOLE).malformed {
        return Some(malformed.to_string());
    }
    let mut causes = Causes::default();
    metadata::check_embedded(resource.as_object()?, &FieldPath::WHOLE, &mut causes);
    let lines: Vec<String> = causes.into_vec().iter().map(line).collect();
    (!lines.is_empty()).then(|| aggregate(&lines))
}

/// Checks the fields of all rules and, if `compiles`, their expressions. `json` is the schema as it
/// was written.
pub(super) fn check(
    root: &Schema,
    json: &Value,
    compiles: bool,
    at: &FieldPath<'_>,
    states: &mut PatternStates,
    causes: &mut Causes,
) {
    Checker { compiles, states, causes }.schema(root, json, None, at);
}

struct Checker<'c> {
    compiles: bool,
    states: &'c mut PatternStates,
    causes: &'c mut Causes,
}

impl Checker<'_> {
    /// `uncorrelatable` is the outermost list around the schema whose items have no old versions.
    fn schema(
        &mut self,
        schema: &Schema,
        json: &Value,
        uncorrelatable: Option<&FieldPath<'_>>,
        at: &FieldPath<'_>,
    ) {
        if !schema.contains.rules {
            return;
        }
        let at_rules = at.child(VALIDATIONS);
        let rules = schema.rules.iter().zip(list(&json[VALIDATIONS])).enumerate();
        let mut faults = Causes::default();
        for (index, (_, json)) in rules.clone() {
            check_fields(schema, json, &at_rules.index(index), &mut faults);
        }
        if self.compiles && faults.is_empty() {
            for (index, (rule, json)) in rules {
                self.expressions(schema, rule, json, uncorrelatable, &at_rules.index(index));
            }
        }
        self.causes.append(faults);
        for (name, property) in &schema.properties {
            let json = &json["properties"][&**name];
            self.schema(property, json, uncorrelatable, &at.child("properties").key(name));
        }
        if let Some(values) = &schema.values {
            let keyword = "additionalProperties";
            self.schema(values, &json[keyword], uncorrelatable, &at.child(keyword));
        }
        if let Some(items) = &schema.items {
            let uncorrelatable = uncorrelatable.or(schema.map_keys().is_none().then_some(at));
            self.schema(items, &json["items"], uncorrelatable, &at.child("items"));
        }
    }

    fn expressions(
        &mut self,
        schema: &Schema,
        rule: &Rule,
        json: &Value,
        uncorrelatable: Option<&FieldPath<'_>>,
        at: &FieldPath<'_>,
    ) {
        if self.states.is_exceeded() || self.causes.is_full() {
            return;
        }
        let Some(own_type) = &schema.cel_type else {
            let why = "compilation failed: rule declared on schema that does not support validation rules";
            return self.causes.invalid(at.child("rule"), &json["rule"], why);
        };
        let programs = match rule.programs(own_type) {
            Ok(programs) => programs,
            Err(bad) => {
                return self.causes.invalid(at.child(bad.field), &json[bad.field], &bad.why);
            }
        };
        let all = [&programs.rule].into_iter().chain(&programs.message);
        self.states.add(all.map(Program::pattern_states).sum(), at, self.causes);
        if let (true, Some(list)) = (programs.reads_old_self, uncorrelatable) {
            let why = format!(
                "oldSelf cannot be used on the uncorrelatable portion of the schema within {}",
                shorten(list)
            );
            self.causes.invalid(at.child("rule"), &json["rule"], &why);
        }
        if let (false, Some(flag)) = (programs.reads_old_self, json.get("optionalOldSelf")) {
            let why = "may not be set if oldSelf is not used in rule";
            self.causes.invalid(at.child("optionalOldSelf"), flag, why);
        }
    }
}

fn check_fields(schema: &Schema, rule: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    let has_lines = |text: &str| text.contains(['\n', '\r']);
    let is_blank = |field: &str| rule[field].as_str().is_some_and(|text| text.trim().is_empty());
    let (expression, message) = (text(&rule["rule"]).trim(), text(&rule["message"]));
    if expression.is_empty() {
        causes.required(at.child("rule"), "rule is not specified");
    } else if is_blank("message") {
        causes.invalid(at.child("message"), message, "must be non-empty if specified");
    } else if has_lines(message.trim()) {
        causes.invalid(at.child("message"), message, "must not contain line breaks");
    } else if has_lines(expression) && message.is_empty() {
        let why = "message must be specified if rule contains line breaks";
        causes.required(at.child("message"), why);
    }
    if is_blank("messageExpression") {
        let why = "messageExpression must be non-empty if specified";
        causes.required(at.child("messageExpression"), why);
    }
    if let Some(reason) = rule["reason"].as_str().filter(|reason| !REASONS.contains(reason)) {
        causes.not_supported(at.child("reason"), reason, REASONS);
    }
    let (path, at) = (text(&rule["fieldPath"]), at.child("fieldPath"));
    if is_blank("fieldPath") {
        causes.invalid(at, path, "must be non-empty if specified");
    }
    if has_lines(path) {
        causes.invalid(at, path, "must not contain line breaks");
    }
    if field_path::resolve(schema, path, true).is_err() {
        causes.invalid(at, path, "must be a valid path");
    }
}
