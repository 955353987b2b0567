//! Tests of the edits, in the form in which the dashboard sends them.

use serde_json::Value;

use super::*;

fn edited(spec: &Value, history: &[StackDeployment], edit: Value) -> Result<StackSpec, EditError> {
    let mut stack: Stack = serde_json::from_value(json!({ "spec": spec })).unwrap();
    let edit: StackEdit = serde_json::from_value(edit).unwrap();
    edit.apply(&mut stack, EditContext { request: "new", history })?;
    Ok(stack.spec)
}

/// Deployment 1 runs the image `good`, and deployment 2 with `broken` was rolled back.
fn after_a_failure() -> (Value, Vec<StackDeployment>) {
    let version = |image: &str| json!({"app": {"image": image}});
    let mut failed = version("broken");
    failed["variables"] = json!({"PENDING": "1"});
    let history = json!([
        {"spec": {"number": 1, "version": version("good")}, "status": {"phase": "Succeeded"}},
        {"spec": {"number": 2, "version": failed}, "status": {"phase": "RolledBack"}},
    ]);
    (json!({ "version": failed }), serde_json::from_value(history).unwrap())
}

#[test]
fn only_a_redeploy_retries_a_failed_version() {
    let (spec, history) = after_a_failure();
    for (edit, image) in [
        (json!({"setVariables": {"A": "1"}}), "good"),
        (json!({"unsetVariables": ["PENDING"]}), "good"),
        (
            json!({"addDomain": {"host": "a.test", "target": {"service": "web", "port": 80}}}),
            "good",
        ),
        (json!("stop"), "good"),
        (json!("reset"), "good"),
        (json!({"rollBack": {"to": 1}}), "good"),
        (json!("redeploy"), "broken"),
    ] {
        let spec = edited(&spec, &history, edit.clone()).unwrap();
        assert_eq!(spec.request, "new", "{edit}");
        assert_eq!(spec.version.app.unwrap().image, image, "{edit}");
    }
}

#[test]
fn an_edit_asks_before_it_discards_a_failed_variable() {
    let (spec, history) = after_a_failure();
    let stack: Stack = serde_json::from_value(json!({ "spec": spec })).unwrap();
    let question = |edit: Value| {
        let edit: StackEdit = serde_json::from_value(edit).unwrap();
        edit.discard_question(&stack, EditContext { request: "new", history: &history })
    };
    assert_eq!(
        question(json!({"setVariables": {"A": "1"}})).unwrap(),
        "deployment 2 didn't succeed; this discards its changes to PENDING"
    );
    assert_eq!(question(json!({"setVariables": {"PENDING": "2"}})), None);
    assert_eq!(question(json!({"rollBack": {"to": 1}})), None);
}

#[test]
fn an_edit_that_does_not_fit_is_refused() {
    let (spec, history) = after_a_failure();
    for (edit, error) in [
        (json!({"setVariables": {"A B": ""}}), EditError::InvalidVariableName("A B".to_owned())),
        (json!({"unsetVariables": ["A"]}), EditError::NoVariable("A".to_owned())),
        (json!({"removeDomain": "a.test"}), EditError::NoDomain("a.test".to_owned())),
        (json!("start"), EditError::NotStopped),
        (json!({"rollBack": {"to": 2}}), EditError::FailedDeployment(2)),
        (json!({"rollBack": {"to": 3}}), EditError::NoDeployment(3)),
        (json!({"rebuild": ["web"]}), EditError::NoBranch),
        (json!({"revoke": ["port=80"]}), EditError::NoGrant("port=80".to_owned())),
    ] {
        assert_eq!(edited(&spec, &history, edit), Err(error));
    }
}

#[test]
fn the_domain_of_a_git_stack_can_be_removed() {
    let app = json!({"hosts": ["a.test"], "port": 80});
    let remove = |version: Value| {
        let spec = json!({"version": version, "git": {"app": app}});
        let spec = edited(&spec, &[], json!({"removeDomain": "a.test"}));
        spec.map(|spec| (spec.git.unwrap().app.unwrap().hosts, spec.version.domains.len()))
    };
    assert_eq!(remove(json!({})), Ok((Vec::new(), 0)), "not built yet");
    assert_eq!(remove(json!({"files": {"compose.yaml": ""}})), Ok((Vec::new(), 0)));

    // The app must not be published on a port instead.
    assert_eq!(remove(json!({ "app": app })), Err(EditError::OnlyDomain("a.test".to_owned())));
    let domains = json!({"b.test": {"service": "web", "port": 80}});
    assert_eq!(remove(json!({"app": app, "domains": domains})), Ok((vec!["b.test".to_owned()], 0)));
}

#[test]
fn another_port_gets_a_warning() {
    let edit = StackEdit::SetVariables([("PORT".to_owned(), "5000".to_owned())].into());
    let notes = |app: Value| {
        let version = json!({"app": app, "builds": {"web": {"ports": [8000]}}});
        edit.notes(&serde_json::from_value(version).unwrap(), &[])
    };
    assert_eq!(notes(Value::Null), [], "a Compose file has its own ports");
    assert_eq!(notes(json!({})), [EditNote::OtherPort { port: 8000, wanted: 5000 }]);
    assert_eq!(notes(json!({"port": 5000})), []);
}
