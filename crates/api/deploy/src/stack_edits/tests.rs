//! Tests of edits and their reviews. They have no plans, which can only make more reviews differ.

use pontoon_compose::load_kept;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

const FILE: &str = "services:
  web: {image: a, environment: {SHARED: '${SHARED}', OWN: web}}
  api: {image: a, environment: {SHARED: '${SHARED}', OWN: api}}
";

fn stack() -> Stack {
    let version = json!({"files": {"compose.yaml": FILE}, "variables": {"SHARED": "old"}});
    serde_json::from_value(json!({"metadata": {"name": "shop"}, "spec": {"version": version}}))
        .unwrap()
}

/// The stack after an edit, and its review. `None` if the edit is refused.
fn review(base: &Stack, edit: &Value, request: &str) -> Option<(Stack, Review)> {
    let edit: Edit = serde_json::from_value(edit.clone()).unwrap();
    let edited = edit.apply(base.clone(), EditContext { request, history: &[] }).ok()?;
    let review = Review::new(base, &edited, None);
    Some((edited.stack, review))
}

/// An edit that leaves a user's name somewhere.
#[derive(Clone, Copy, Debug)]
enum Change {
    Variable(&'static str),
    ServiceVariable(&'static str, &'static str),
    Image(&'static str),
    Domain(&'static str),
    File,
    Schedule,
}

impl Change {
    const ALL: [Self; 13] = [
        Self::Variable("SHARED"),
        Self::Variable("OWN"),
        Self::ServiceVariable("web", "SHARED"),
        Self::ServiceVariable("api", "SHARED"),
        Self::ServiceVariable("web", "OWN"),
        Self::ServiceVariable("api", "OWN"),
        Self::ServiceVariable("api", "NEW"),
        Self::Image("web"),
        Self::Image("api"),
        Self::Domain("a.test"),
        Self::Domain("b.test"),
        Self::File,
        Self::Schedule,
    ];

    /// The users are named like the services, so that a domain can show who has added it.
    fn by(self, user: &str) -> Value {
        match self {
            Self::Variable(name) => json!({"setVariables": {name: format!("by-{user}")}}),
            Self::ServiceVariable(service, name) => json!({
                "setServiceVariable": {"service": service, "name": name, "value": format!("by-{user}")}
            }),
            Self::Image(service) => json!({"setImage": {"service": service, "image": user}}),
            Self::Domain(host) => {
                json!({"addDomain": {"host": host, "target": {"service": user, "port": 80}}})
            }
            Self::File => json!({
                "replaceFile": {"path": "compose.yaml", "seen": FILE, "text": format!("{FILE}# {user}")}
            }),
            Self::Schedule => json!({"schedule": {"schedule": user}}),
        }
    }

    fn is_in(self, stack: &Stack, user: &str) -> bool {
        let version = &stack.spec.version;
        let app = load_kept(&stack.full_name(), version).unwrap();
        let value = format!("by-{user}");
        match self {
            Self::Variable(name) => version.variables[name] == value,
            Self::ServiceVariable(service, name) => app.environment_of(service)[name] == value,
            Self::Image(service) => {
                app.outline().iter().any(|it| it.name == service && it.image.starts_with(user))
            }
            Self::Domain(host) => version.domains[host].service == user,
            Self::File => version.files["compose.yaml"].ends_with(&format!("# {user}")),
            Self::Schedule => stack.spec.updates.as_ref().is_some_and(|it| it.schedule == user),
        }
    }
}

/// Both users review the same state. `None` if the second one is asked again.
fn concurrently(first: Change, second: Change) -> Option<Stack> {
    let (_, seen) = review(&stack(), &second.by("api"), "2").unwrap();
    let (changed, _) = review(&stack(), &first.by("web"), "1").unwrap();
    let (result, again) = review(&changed, &second.by("api"), "2")?;
    again.confirm("shop", &seen.digest, &[]).ok().map(|_| result)
}

proptest! {
    #[test]
    fn concurrent_edits_both_survive_or_the_second_is_asked_again(
        first in prop::sample::select(&Change::ALL[..]),
        second in prop::sample::select(&Change::ALL[..]),
    ) {
        if let Some(result) = concurrently(first, second) {
            prop_assert!(first.is_in(&result, "web") && second.is_in(&result, "api"));
        }
    }
}

#[test]
fn edits_of_different_fields_are_merged() {
    assert!(concurrently(Change::Variable("SHARED"), Change::Variable("OWN")).is_some());
    assert!(concurrently(Change::Domain("a.test"), Change::Domain("b.test")).is_some());
    assert!(concurrently(Change::Variable("OWN"), Change::Variable("OWN")).is_none());
}

#[test]
fn imported_variables_are_read_like_an_env_file() {
    let edit = json!({"importVariables": "WORKERS=4 # per core\nQ=\"a\\nb\""});
    let variables = review(&stack(), &edit, "1").unwrap().0.spec.version.variables;
    assert_eq!((&*variables["WORKERS"], &*variables["Q"]), ("4", "a\nb"));
}

#[test]
fn the_review_shows_a_failed_file_that_an_edit_discards() {
    let running = stack().spec.version;
    let broken = format!("{FILE}# typed by hand");
    let mut failed = stack();
    failed.spec.version.files.insert("compose.yaml".to_owned(), broken.clone());
    let history = json!([
        {"spec": {"number": 1, "version": running}, "status": {"phase": "Succeeded"}},
        {"spec": {"number": 2, "version": failed.spec.version}, "status": {"phase": "RolledBack"}},
    ]);
    let history: Vec<StackDeployment> = serde_json::from_value(history).unwrap();
    let shown = |edit: Value| {
        let edit: Edit = serde_json::from_value(edit).unwrap();
        let context = EditContext { request: "3", history: &history };
        let edited = edit.apply(failed.clone(), context).unwrap();
        (json!(edited.files), edited.notes.len())
    };

    let discarded = json!([{"path": "compose.yaml", "before": broken, "after": FILE}]);
    assert_eq!(shown(json!({"setVariables": {"SHARED": "new"}})), (discarded, 1));
    assert_eq!(shown(json!("redeploy")), (json!([]), 0));
}

#[test]
fn only_a_few_entries_are_removed_with_their_variable() {
    for (entries, left) in [(2, 0), (21, 21)] {
        let lines = String::from_iter((0..entries).map(|at| format!("      V{at}: ${{SHARED}}\n")));
        let file = format!("services:\n  web:\n    image: a\n    environment:\n{lines}");
        let mut base = stack();
        base.spec.version.files.insert("compose.yaml".to_owned(), file);

        let (edited, _) = review(&base, &json!({"unsetVariables": ["SHARED"]}), "1").unwrap();
        assert_eq!(edited.spec.version.files["compose.yaml"].matches("SHARED").count(), left);
    }
}

#[test]
fn a_repeated_request_is_recognized() {
    let (stopped, _) = review(&stack(), &json!("stop"), "1").unwrap();
    assert!(has_request(&stopped, &[], "1"));
    assert!(!has_request(&stopped, &[], "2"));
}
