//! The cases of `testdata/patch.yaml`, and tests with arbitrary patches. A case ends with the
//! patched object (`want`) or a part of the `error`:
//!
//! ```text
//! - name: null removes a label
//!   how: Pod
//!   object: {metadata: {labels: {a: "1", b: "2"}}}
//!   patch: {metadata: {labels: {b: null}}}
//!   want: {metadata: {labels: {a: "1"}}}
//! ```

use proptest::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::resource::{self, ALL};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PatchCase {
    name: String,
    /// `json`, `merge` or, for a strategic merge patch, the kind of the object.
    how: String,
    object: Value,
    patch: Value,
    #[serde(default)]
    want: Option<Value>,
    #[serde(default)]
    error: Option<String>,
}

fn apply(how: &str, object: &mut Value, patch: &Value) -> Result<(), super::PatchError> {
    match how {
        "json" => super::json(object, patch),
        "merge" => super::merge(object, patch),
        kind => {
            let resource = ALL.iter().find(|r| r.kind == kind).expect("a known kind");
            super::strategic(resource, object, patch)
        }
    }
}

fn check(case: &PatchCase) {
    let mut got = case.object.clone();
    match (apply(&case.how, &mut got, &case.patch), &case.want, &case.error) {
        (Ok(()), Some(want), None) => assert_eq!(&got, want, "{}", case.name),
        (Err(error), None, Some(words)) => {
            let error = error.to_string();
            assert!(error.contains(words), "{}: {error}", case.name);
            assert_eq!(
                got, case.object,
                "{}: a rejected patch must not change the object",
                case.name
            );
        }
        (result, _, _) => panic!("{}: {result:?}", case.name),
    }
}

#[test]
fn cases() {
    let cases: Vec<PatchCase> =
        serde_saphyr::from_str(include_str!("../../testdata/patch.yaml")).unwrap();
    assert!(cases.len() > 20);
    cases.iter().for_each(check);
}

#[test]
fn the_size_of_copies_is_limited() {
    let mut object = json!({"a": "x".repeat(1000)});
    let double_object = |i: usize| json!({"op": "copy", "from": "", "path": format!("/p{i}")});
    let patch = Value::Array((0..30).map(double_object).collect());
    assert!(matches!(super::json(&mut object, &patch), Err(super::PatchError::TooLarge { .. })));
    assert_eq!(object.as_object().unwrap().len(), 1, "the object is unchanged");
}

#[test]
fn the_depth_of_a_patched_object_is_limited() {
    // Each round puts `a` into a new object.
    let round = [
        json!({"op": "add", "path": "/b", "value": {}}),
        json!({"op": "move", "from": "/a", "path": "/b/a"}),
        json!({"op": "move", "from": "/b", "path": "/a"}),
    ];
    let nest = |rounds: usize| {
        let patch: Value = round.iter().cycle().take(3 * rounds).cloned().collect();
        super::json(&mut json!({"a": 1}), &patch)
    };
    assert_eq!(nest(99), Ok(()));
    assert!(matches!(nest(100), Err(super::PatchError::TooLarge { found: 101, .. })));
}

#[test]
fn the_work_of_a_merge_is_proportional_to_the_length_of_a_list() {
    let short_lists: u64 = (0..60).map(|_| ticks_to_merge(500)).sum();
    let long_list = ticks_to_merge(30_000);
    // Comparing each item with all others would be 60 times the work.
    assert!(long_list < 10 * (short_lists + 2), "{long_list} ticks, and {short_lists} in parts");
}

/// Deletes half of a list, keeps the other half, and adds as many items. Returns the work.
fn ticks_to_merge(length: u32) -> u64 {
    let names = |range: std::ops::Range<u32>| range.map(|number| format!("v{number}"));
    let items = |range| names(range).map(|name| json!({"name": name})).collect::<Vec<_>>();
    let half = length / 2;
    let mut object = json!({"spec": {"containers": items(0..length)}});
    let deletions = names(0..half).map(|name| json!({"$patch": "delete", "name": name}));
    let patched: Vec<Value> = deletions.chain(items(half..length + half)).collect();
    let patch = json!({"spec": {"containers": patched}});
    let before = user_ticks();
    super::strategic(resource::PODS, &mut object, &patch).unwrap();
    let ticks = user_ticks() - before;
    assert_eq!(object["spec"]["containers"], json!(items(half..length + half)));
    ticks
}

/// The clock ticks in which this thread has computed. Waiting for a busy processor does not count.
fn user_ticks() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    // `utime` is the twelfth field after the thread's name.
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').nth(11).unwrap().parse().unwrap()
}

/// Up to five distinct names in any order.
fn container_names() -> impl Strategy<Value = Vec<String>> {
    proptest::collection::btree_set("[a-e]", 0..5)
        .prop_map(|set| set.into_iter().collect::<Vec<_>>())
        .prop_shuffle()
}

/// A pod, or a patch of one, with these containers.
fn pod(names: &[String]) -> Value {
    let containers: Vec<Value> = names.iter().map(|n| json!({"name": n, "image": "i"})).collect();
    json!({"spec": {"containers": containers}})
}

fn names_in(pod: &Value) -> Vec<String> {
    let containers = pod["spec"]["containers"].as_array().cloned().unwrap_or_default();
    containers.iter().map(|c| c["name"].as_str().unwrap_or_default().to_owned()).collect()
}

proptest! {
    /// kubectl sends the new order, the added items, and a `$patch: delete` for each removed item.
    #[test]
    fn a_patch_as_kubectl_makes_it_gives_the_new_list(old in container_names(), new in container_names()) {
        let order: Vec<Value> = new.iter().map(|n| json!({"name": n})).collect();
        let deletions = old.iter().filter(|n| !new.contains(n)).map(|n| json!({"$patch": "delete", "name": n}));
        let additions = new.iter().filter(|n| !old.contains(n)).map(|n| json!({"name": n, "image": "i"}));
        let items: Vec<Value> = additions.chain(deletions).collect();
        let patch = json!({"spec": {"containers": items, "$setElementOrder/containers": order}});
        let mut object = pod(&old);
        super::strategic(resource::PODS, &mut object, &patch).unwrap();
        prop_assert_eq!(names_in(&object), new);
    }

    #[test]
    fn strategic_patches_are_idempotent(old in container_names(), patched in container_names()) {
        let patch = pod(&patched);
        let mut once = pod(&old);
        super::strategic(resource::PODS, &mut once, &patch).unwrap();
        let mut twice = once.clone();
        super::strategic(resource::PODS, &mut twice, &patch).unwrap();
        prop_assert_eq!(once, twice);
    }
}
