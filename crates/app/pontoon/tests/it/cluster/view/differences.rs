//! Compares views with a peer's. The known differences are a JSON list in `tests/probe`, of objects
//! with these fields:
//!
//! | field | meaning |
//! |---|---|
//! | `facts` | the names of the facts; `*` is any text |
//! | `with` | optional: a part of the input of the cases that differ |
//! | `ours` | optional: Pontoon's value, with `*`; `(none)` if it lacks the fact |
//! | `reason` | a sentence that the documentation must have, too |
//! | `minor` | optional: `true` if few users would notice, so the documentation leaves it out |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;

use serde_json::Value;

use super::record::Case;
use super::{View, probe_file};
use crate::world::text;

const MISSING: &str = "(none)";

/// Asserts that Pontoon's views of the recorded cases differ in the known ways, and in each of
/// them. `known` is a file in `tests/probe`, and `page` one in `docs`.
pub(super) fn assert_only_known(recorded: &[Case], ours: &[View], known: &str, page: &str) {
    assert_eq!(recorded.len(), ours.len());
    let entries: Vec<Value> =
        serde_json::from_slice(&fs::read(probe_file(known)).unwrap()).unwrap();
    let mut used = BTreeSet::new();
    let mut unknown: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut has_other_cgroups = false;
    for ((input, theirs), ours) in recorded.iter().zip(ours) {
        let versions = [theirs, ours].map(|view| view.get("cgroup version"));
        let is_other = matches!(versions, [Some(one), Some(other)] if one != other);
        has_other_cgroups |= is_other;
        let is_compared = |name: &&str| match ours.get("error") {
            // The container did not run.
            Some(_) => *name == "error",
            None => !(is_other && depends_on_cgroups(name)),
        };
        for name in theirs.differing(ours).filter(is_compared) {
            let [theirs, ours] = [theirs, ours].map(|view| view.get(name).unwrap_or(MISSING));
            // The size of the host's own /dev/shm depends on its memory.
            let is_of_host = name == "mount /dev/shm" && input.contains("--ipc host");
            if is_of_host && without_size(theirs) == without_size(ours) {
                continue;
            }
            match entries.iter().position(|entry| covers(entry, input, name, ours)) {
                Some(index) => drop(used.insert(index)),
                None => {
                    let difference = format!("{name}\n    peer: {theirs}\n    ours: {ours}");
                    unknown.entry(difference).or_default().push(input);
                }
            }
        }
    }
    let mut faults = String::new();
    for (difference, inputs) in &unknown {
        let shortest = inputs.iter().min_by_key(|input| input.len()).unwrap();
        writeln!(faults, "{difference}\n    in {} cases, such as: {shortest}", inputs.len())
            .unwrap();
    }
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference").join(page);
    let docs = fs::read_to_string(docs).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
    for (index, entry) in entries.iter().enumerate() {
        if !used.contains(&index) && !has_other_cgroups {
            writeln!(faults, "no longer differs; remove it from {known}: {entry}").unwrap();
        }
        if entry["minor"] != true && !docs.contains(&text(&entry["reason"])) {
            writeln!(faults, "docs/{page} lacks the sentence {}", entry["reason"]).unwrap();
        }
    }
    assert!(faults.is_empty(), "\n{faults}");
}

/// Whether a fact can be compared only between computers with the same version of cgroups.
fn depends_on_cgroups(name: &str) -> bool {
    name.starts_with("cgroup-v") || ["cgroup version", "namespace cgroup"].contains(&name)
}

fn without_size(mount: &str) -> Vec<&str> {
    mount.split(' ').filter(|word| !word.starts_with("size=")).collect()
}

fn covers(entry: &Value, input: &str, name: &str, ours: &str) -> bool {
    entry["facts"].as_array().unwrap().iter().any(|pattern| matches(&text(pattern), name))
        && entry["with"].as_str().is_none_or(|part| input.contains(part))
        && entry["ours"].as_str().is_none_or(|pattern| matches(pattern, ours))
}

/// Whether a text fits a pattern in which `*` is any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else { return pattern == text };
    text.strip_prefix(start).is_some_and(|rest| {
        (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|end| matches(pattern, end))
    })
}
