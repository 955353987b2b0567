//! Replays the cases in `testdata`, and compares with what kube-apiserver 1.34.3 has answered.
//! After a change of the cases, `tests/record.py` asks it again. An ellipsis in an answer stands
//! for text that is not compared.
//!
//! A case creates a CRD (see [`crd`]), and then takes its `steps`:
//!
//! - `define` replaces the CRD, and `another` adds one to its group.
//! - `create` makes an object. `update` replaces top-level fields of the last one, and `apply`
//!   applies to it. They may have a `version`, a `manager`, `status` and `force`.
//! - `get` reads its `object`, its `table`, or the `openapi` schemas.
//!
//! With `shows`, the answers also have the stored `definition`, or the `owners` of fields.

use std::collections::BTreeMap;

use pontoon_model::managed_fields::{
    ApplyError, FieldManager, LiveObject, after_create, after_update, apply,
};
use pontoon_model::resource::{DEPLOYMENTS, LEASES, Resource};
use serde_json::{Map, Value, json};

use super::{NOW, crd, new_crd, parse, settle};
use crate::json::{list, members, text};
use crate::{Findings, OpenApi, Version, prepare_for_update, validate};

const CASES: [&str; 4] = [
    include_str!("../../testdata/apply.yaml"),
    include_str!("../../testdata/definitions.yaml"),
    include_str!("../../testdata/objects.yaml"),
    include_str!("../../testdata/rules.yaml"),
];

pub(super) fn cases() -> Vec<Value> {
    CASES.iter().flat_map(|file| serde_saphyr::from_str::<Vec<Value>>(file).unwrap()).collect()
}

#[test]
fn the_answers_are_those_of_kube_apiserver() {
    let mut answers: BTreeMap<String, Vec<Value>> =
        serde_json::from_str(include_str!("../../testdata/answers.json")).unwrap();
    let mut differences = Vec::new();
    for case in cases() {
        let name = text(&case["name"]);
        let mut server = Server { shows: text(&case["shows"]), ..Server::default() };
        let mut ours = vec![server.define(&case, false)];
        ours.extend(list(&case["steps"]).iter().map(|step| server.step(step)));
        let theirs = answers.remove(name).expect("each case has been recorded");
        assert_eq!(theirs.len(), ours.len(), "{name}");
        for (step, (theirs, ours)) in theirs.iter().zip(&ours).enumerate() {
            compare(&format!("{name}, step {step}: "), theirs, ours, &mut differences);
        }
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
    assert!(answers.is_empty(), "no cases for {:?}", answers.keys());
}

fn compare(at: &str, theirs: &Value, ours: &Value, differences: &mut Vec<String>) {
    match (theirs, ours) {
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            for (key, theirs) in a {
                compare(&format!("{at}.{key}"), theirs, &b[key], differences);
            }
        }
        (Value::Array(theirs), Value::Array(ours)) if at.ends_with(".causes") => {
            let mut ours: Vec<&Value> = ours.iter().collect();
            for cause in theirs {
                match ours.iter().position(|own| is_like(cause, own)) {
                    Some(index) => ours.remove(index),
                    None => {
                        differences.push(format!("{at}\n  only theirs: {cause}"));
                        continue;
                    }
                };
            }
            differences.extend(ours.iter().map(|cause| format!("{at}\n  only ours:   {cause}")));
        }
        _ if is_like(theirs, ours) => {}
        _ => differences.push(format!("{at}\n  theirs: {theirs}\n  ours:   {ours}")),
    }
}

fn is_like(theirs: &Value, ours: &Value) -> bool {
    let ends = text(theirs).split_once('…');
    let fits =
        |(start, end)| text(ours).starts_with::<&str>(start) && text(ours).ends_with::<&str>(end);
    theirs == ours || ends.is_some_and(fits)
}

/// The write path around this crate.
#[derive(Default)]
struct Server<'c> {
    shows: &'c str,
    crds: Vec<Value>,
    object: Option<Value>,
    managed_fields: Option<String>,
}

fn answer(Findings { causes, mut warnings }: Findings) -> Value {
    let mut answer = json!({});
    if !warnings.is_empty() {
        warnings.sort();
        answer["warnings"] = warnings.into();
    }
    if !causes.is_empty() {
        let lines = causes.iter().map(|c| format!("{} {}: {}", c.reason, c.field, c.message));
        answer["causes"] = lines.collect();
    }
    answer
}

impl Server<'_> {
    fn define(&mut self, parts: &Value, replaces: bool) -> Value {
        let old = self.crds.first().filter(|_| replaces);
        let mut new = if replaces { crd(parts) } else { new_crd(parts) };
        if let Some(old) = old {
            prepare_for_update(&mut new, old);
        }
        let mut answer = answer(validate(&new, old));
        if answer.get("causes").is_some() {
            return answer;
        }
        settle(&mut new, &self.crds);
        if self.shows == "definition" {
            // kube-apiserver 1.34 has no observed generations.
            let mut status = without(&new["status"], &["observedGeneration"]);
            let conditions = list(&status["conditions"]).iter();
            let mut conditions: Vec<Value> = conditions
                .map(|c| without(c, &["observedGeneration", "lastTransitionTime"]))
                .collect();
            conditions.sort_by_key(|condition| condition["type"].to_string());
            status["conditions"] = conditions.into();
            (answer["spec"], answer["status"]) = (new["spec"].clone(), status);
        }
        if replaces {
            self.crds[0] = new;
        } else {
            self.crds.push(new);
        }
        answer
    }

    fn step(&mut self, step: &Value) -> Value {
        if let Some(parts) = step.get("define").or(step.get("another")) {
            return self.define(parts, step.get("define").is_some());
        }
        let definition = parse(&self.crds[0]);
        let version = definition.version(step["version"].as_str().unwrap_or("v1")).unwrap();
        if let Some(object) = &mut self.object {
            version.prepare_stored(object);
        }
        let object = self.object.as_ref();
        match text(&step["get"]) {
            "table" => json!({
                "columns": list(&version.column_definitions())[1..],
                "cells": version.cells(object.unwrap(), NOW.parse().unwrap())[1..],
            }),
            "openapi" => {
                json!({"v2": version.openapi(OpenApi::V2), "v3": version.openapi(OpenApi::V3)})
            }
            "object" => {
                let warnings = Vec::from_iter(definition.deprecation_warning(version));
                self.with_object(answer(Findings { causes: Vec::new(), warnings }))
            }
            _ => self.write(version, step).unwrap_or_else(|refusal| refusal),
        }
    }

    fn write(&mut self, version: &Version, step: &Value) -> Result<Value, Value> {
        let resource = Resource {
            group: "example.com",
            version: if version.name == "v2" { "v2" } else { "v1" },
            subresources: if version.has_status { DEPLOYMENTS.subresources } else { &[] },
            storage_version: None,
            ..*LEASES
        };
        let rules = version.merge_rules(&resource);
        let subresource = if step["status"] == true { "status" } else { "" };
        let writer = FieldManager { manager: text(&step["manager"]), subresource, now: NOW };
        let old = self.object.as_ref().filter(|_| step.get("create").is_none());
        let mut new = request(step, old.filter(|_| step.get("update").is_some()));
        let mut managed_fields = self.managed_fields.clone();
        let refused = || json!({"refused": true});
        if step.get("apply").is_some() {
            version.check_applied(&mut new).map_err(|_| refused())?;
            let empty = json!({});
            let object = old.unwrap_or(&empty);
            let live = LiveObject { object, managed_fields: managed_fields.as_deref() };
            let applied = apply(rules, writer, live, &new, step["force"] == true);
            let applied = applied.map_err(|error| match error {
                ApplyError::Malformed(_) => refused(),
                ApplyError::Conflict { message, .. } => json!({"conflict": message}),
            })?;
            (new, managed_fields) = (applied.object, applied.managed_fields);
        }
        let unknown = version.prune(&mut new).map_err(|_| refused())?;
        version.set_defaults(&mut new);
        let mut findings = match old {
            Some(old) if subresource == "status" => {
                new = with_status(old, &new);
                version.validate_status(&new, old)
            }
            _ if version.has_status => {
                new = with_status(&new, old.unwrap_or(&Value::Null));
                version.validate(&new, old)
            }
            _ => version.validate(&new, old),
        };
        findings.warnings.extend(unknown.iter().map(|path| format!("unknown field \"{path}\"")));
        if !findings.causes.is_empty() {
            return Err(answer(findings));
        }
        self.managed_fields = match (old, managed_fields) {
            (_, applied) if step.get("apply").is_some() => applied,
            (Some(old), Some(before)) => after_update(rules, writer, &before, old, &new),
            _ => after_create(rules, writer, None, &new),
        };
        self.object = Some(new);
        Ok(self.with_object(answer(findings)))
    }

    fn with_object(&self, mut answer: Value) -> Value {
        let mut object = without(self.object.as_ref().unwrap(), &["apiVersion", "kind"]);
        object["metadata"] = without(&object["metadata"], &["name"]);
        let is_bare = object["metadata"] == json!({});
        answer["object"] = if is_bare { without(&object, &["metadata"]) } else { object };
        if self.shows == "owners" {
            let entries: Vec<Value> =
                serde_json::from_str(self.managed_fields.as_deref().unwrap_or("[]")).unwrap();
            let owner = |entry: &Value| {
                let key = ["manager", "operation", "apiVersion", "subresource"];
                (
                    key.map(|k| text(&entry[k])).join(" ").trim().to_owned(),
                    entry["fieldsV1"].clone(),
                )
            };
            answer["owners"] = entries.iter().map(owner).collect();
        }
        answer
    }
}

/// The body of a write.
fn request(step: &Value, base: Option<&Value>) -> Value {
    let head =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w1"}});
    let mut body = base.cloned().unwrap_or(head);
    let given = ["create", "update", "apply"].iter().find_map(|verb| step.get(verb)).unwrap();
    for (name, value) in members(given).filter(|(name, _)| *name != "metadata") {
        body[name] = value.clone();
    }
    for (name, value) in members(&given["metadata"]) {
        body["metadata"][name] = value.clone();
    }
    body
}

fn with_status(object: &Value, source: &Value) -> Value {
    let mut object = without(object, &["status"]);
    if let Some(status) = source.get("status") {
        object["status"] = status.clone();
    }
    object
}

fn without(object: &Value, names: &[&str]) -> Value {
    let mut rest: Map<String, Value> = object.as_object().cloned().unwrap_or_default();
    rest.retain(|name, _| !names.contains(&name.as_str()));
    rest.into()
}
