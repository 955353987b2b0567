//! Two concurrent edits of one object, with random changes and with some that a merge of lines gets
//! wrong.

use std::collections::BTreeMap;

use pontoon_model::managed_fields::MergeRules;
use pontoon_model::resource::DEPLOYMENTS;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::*;

/// A Deployment as independent settings, by their group and name. Few values are in use, so that
/// different fields often look the same.
type Settings = BTreeMap<(&'static str, &'static str), &'static str>;

const CONTAINERS: [&str; 2] = ["api", "web"];
const GROUPS: [&str; 4] = ["api", "web", "labels", "args"];
const NAMES: [&str; 4] = ["A", "B", "C", "D"];
const VALUES: [&str; 3] = ["true", "false", "a\r\n\"b\" # ü"];

fn rules() -> ValueRules<'static> {
    MergeRules::from(DEPLOYMENTS).into()
}

fn deployment(settings: &Settings) -> Value {
    let group = |wanted: &'static str| {
        let own = settings.iter().filter(move |((group, _), _)| *group == wanted);
        own.map(|((_, name), value)| (*name, *value))
    };
    let containers = CONTAINERS.map(|name| {
        let env = group(name).map(|(name, value)| json!({"name": name, "value": value}));
        let env = Some(Vec::from_iter(env)).filter(|env| !env.is_empty());
        let args = settings.get(&("args", "A")).filter(|_| name == "web").map(|it| ["-x", *it]);
        json!({"name": name, "env": env, "args": args})
    });
    let labels = Some(BTreeMap::from_iter(group("labels"))).filter(|labels| !labels.is_empty());
    let sparse = json!({
        "metadata": {"name": "d", "labels": labels},
        "spec": {"template": {"spec": {"containers": containers}}},
    });
    // A merge patch drops the nulls.
    let mut object = json!({});
    pontoon_model::patch::merge(&mut object, &sparse).unwrap();
    object
}

fn changed(random: &mut StdRng, settings: &Settings, count: usize) -> Settings {
    let mut settings = settings.clone();
    for _ in 0..count {
        let group = GROUPS[random.random_range(0..GROUPS.len())];
        let name = if group == "args" { "A" } else { NAMES[random.random_range(0..NAMES.len())] };
        match VALUES.get(random.random_range(0..=VALUES.len())) {
            Some(value) => settings.insert((group, name), *value),
            None => settings.remove(&(group, name)),
        };
    }
    settings
}

/// Two people's new variables can be in either order, and their removals can leave `[]` or `{}`.
fn normalized(mut object: Value) -> Value {
    object["metadata"].as_object_mut().unwrap().retain(|_, value| *value != json!({}));
    for container in object["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap() {
        container.as_object_mut().unwrap().retain(|_, value| *value != json!([]));
        if let Some(env) = container.get_mut("env").and_then(Value::as_array_mut) {
            env.sort_by_key(|variable| variable["name"].to_string());
        }
    }
    object
}

fn edit(base: &Value, change: Change) -> Edit {
    Edit { resource: DEPLOYMENTS, base: Some(base.clone()), change, reviewed: None }
}

/// Checks an edit that turns `base` into `mine`, after someone else has saved `theirs`.
fn check(seed: u64, change: Change, [base, mine, theirs]: [&Settings; 3]) {
    let mut expected = theirs.clone();
    let mut is_conflict = false;
    for key in base.keys().chain(mine.keys()).filter(|key| base.get(*key) != mine.get(*key)) {
        is_conflict |= theirs.get(key) != base.get(key) && theirs.get(key) != mine.get(key);
        match mine.get(key) {
            Some(value) => expected.insert(*key, *value),
            None => expected.remove(key),
        };
    }

    let mut edit = edit(&deployment(base), change);
    let mut current = deployment(theirs);
    let proposal = edit.propose(rules(), &current).unwrap();
    assert_eq!(normalized(proposal.object.clone()), deployment(&expected), "seed {seed}");
    assert_eq!(edit.approves(&proposal), !is_conflict, "seed {seed}: asks only for a conflict");
    assert!(edit.propose(rules(), &proposal.object).unwrap().changes_nothing(), "seed {seed}");

    edit.reviewed = Some(proposal.digest);
    current["status"] = json!({"replicas": seed});
    current["spec"]["replicas"] = json!(3);
    assert!(edit.approves(&edit.propose(rules(), &current).unwrap()), "seed {seed}");

    // Whatever else changes after the review, saving replaces no value that the user hasn't seen.
    let later = changed(&mut StdRng::seed_from_u64(!seed), theirs, 2);
    let proposal = edit.propose(rules(), &deployment(&later)).unwrap();
    let mut own = base.keys().chain(mine.keys()).filter(|key| base.get(*key) != mine.get(*key));
    let is_as_reviewed = own.all(|key| later.get(key) == theirs.get(key));
    assert_eq!(edit.approves(&proposal), is_as_reviewed, "seed {seed}");
}

#[test]
fn concurrent_edits_are_both_kept_or_the_user_is_asked() {
    for seed in 0..2000 {
        let random = &mut StdRng::seed_from_u64(seed);
        let base = changed(random, &Settings::new(), 10);
        let mine = changed(random, &base, 3);
        let theirs = changed(random, &base, 3);
        check(seed, Change::Object(deployment(&mine)), [&base, &mine, &theirs]);

        let value = VALUES.get(random.random_range(0..=VALUES.len())).copied();
        let mut mine = base.clone();
        match value {
            Some(value) => mine.insert(("web", "B"), value),
            None => mine.remove(&("web", "B")),
        };
        if mine != base {
            let form = json!({"variable": {"container": "web", "name": "B", "value": value}});
            check(seed, Change::Form(Form::deserialize(form).unwrap()), [&base, &mine, &theirs]);
        }
    }
}

/// The merged pod specs, and whether the user is asked.
fn merged(base: Value, mine: Value, theirs: Value) -> (Value, bool) {
    let [base, mine, theirs] =
        [base, mine, theirs].map(|it| json!({"spec": {"template": {"spec": it}}}));
    let edit = edit(&base, Change::Object(mine));
    let proposal = edit.propose(rules(), &theirs).unwrap();
    (proposal.object["spec"]["template"]["spec"].clone(), !edit.approves(&proposal))
}

#[test]
fn the_order_of_a_list_is_merged_too() {
    let list = |names: &str| json!({"initContainers": Vec::from_iter(names.chars().map(|name| json!({"name": name})))});
    for (base, mine, theirs, expected, is_asked) in [
        ("ab", "xab", "aby", "xaby", false),
        ("abc", "bac", "abcy", "bacy", false),
        ("abc", "abcx", "cba", "cxba", false),
        ("abc", "bac", "acb", "bac", true),
    ] {
        let result = merged(list(base), list(mine), list(theirs));
        assert_eq!(result, (list(expected), is_asked), "{base} {mine} {theirs}");
    }
}

#[test]
fn a_value_that_one_removes_and_the_other_changes_stays_whole() {
    let with = |context: Value| json!({"securityContext": context});
    let base = with(json!({"runAsUser": 1}));
    let extended = with(json!({"runAsUser": 1, "fsGroup": 2}));
    let removed = json!({"hostname": "a"});
    assert_eq!(merged(base.clone(), removed.clone(), extended.clone()), (removed.clone(), true));
    let both = json!({"hostname": "a", "securityContext": {"runAsUser": 1, "fsGroup": 2}});
    assert_eq!(merged(base, extended, removed), (both, true));
}

#[test]
fn a_list_with_a_repeated_key_is_one_value() {
    let env = |first: &str, second: &str| {
        let env = [first, second].map(|value| json!({"name": "A", "value": value}));
        json!({"containers": [{"name": "web", "env": env}]})
    };
    assert_eq!(merged(env("1", "2"), env("3", "2"), env("1", "4")), (env("3", "2"), true));
}
