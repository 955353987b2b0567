//! Who may change the `.env` of the stack `shop`.

use pontoon_compose::{DeploymentInputs, DesiredStack};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_types::ProjectOrigin;

use super::Verdict::{Intended, Mistake, Unclear};
use super::*;
use crate::read::history;

/// From words: `USER@CHECKOUT`, the lines of `.env`, and flags. `USER@` is an older client.
fn deployment(words: &str) -> StackDeployment {
    let words = Vec::from_iter(words.split(' '));
    let has = |flag: &str| words.contains(&flag);
    let (user, id) = words[0].split_once('@').unwrap();
    let file = if has("web.env") { "web.env" } else { ".env" };

    let mut version = StackVersion::default();
    let compose = format!(
        "services: {{web: {{image: a, env_file: [{{path: {file}, required: false}}], user: '${{A:-}}'}}}}"
    );
    version.files.insert("compose.yaml".to_owned(), compose);
    let lines = Vec::from_iter(words.iter().copied().filter(|word| word.contains('=')));
    if !lines.is_empty() {
        version.files.insert(file.to_owned(), lines.join("\n"));
    }
    if has("imported") {
        version.variables.insert("A".to_owned(), "stack".to_owned());
    }

    let checkout = (!id.is_empty()).then(|| Checkout {
        id: id.to_owned(),
        is_ci: has("ci"),
        user: user.to_owned(),
        tracked_env_files: Vec::from_iter(has("tracked").then(|| file.to_owned())),
        ..Checkout::default()
    });
    let is_followed = user == "git";
    version.origin = Some(ProjectOrigin { checkout, is_followed, ..ProjectOrigin::default() });
    if has("catalog") {
        version.origin = Some(pontoon_compose::catalog_origin("shop"));
    }

    let mut deployment = StackDeployment::default();
    deployment.spec.version = version;
    user.clone_into(&mut deployment.spec.user);
    deployment.status.phase =
        if has("failed") { DeploymentPhase::RolledBack } else { DeploymentPhase::Succeeded };
    deployment
}

/// Checks the last of these deployments, which are separated by commas.
fn findings(story: &str) -> Findings {
    let mut history = Vec::from_iter(story.split(", ").map(deployment));
    (1..).zip(&mut history).for_each(|(number, deployment)| deployment.spec.number = number);
    let new = &history.pop().unwrap().spec.version;

    let name = StackName::new("default", "shop");
    let desired = &DesiredStack::of(&name, new, &DeploymentInputs::default()).unwrap();
    let old = history::current(&history).map(|current| &current.spec.version);
    let is_rollback = story.ends_with("rollback");
    check(&Transition { old, new, desired, history: &history, is_rollback })
}

fn assert_all(expected: Verdict, stories: &[&str]) {
    for story in stories {
        let Findings { destructive_changes, questions } = findings(story);
        let verdict = match (destructive_changes.len(), questions.len()) {
            (0, 0) => Intended,
            (0, _) => Unclear,
            _ => Mistake,
        };
        assert_eq!(verdict, expected, "{story}");
    }
}

#[test]
fn you_can_edit_your_own_file() {
    assert_all(
        Intended,
        &[
            "ann@laptop A=1",
            "ann@laptop A=1, ann@laptop A=2 B=1",
            "ann@laptop A=1, ann@laptop",
            "ann@laptop A=1, bob@desk A=1, ann@laptop A=2",
            "ann@laptop A=1, ann@laptop A=2 failed, ann@laptop A=3",
        ],
    );
}

#[test]
fn a_catalog_can_update_its_file() {
    assert_all(Intended, &["ann@ catalog A=1, bob@ catalog A=2"]);
}

#[test]
fn a_ci_job_can_write_the_file_on_a_fresh_runner() {
    assert_all(Intended, &["bot@first ci A=1, bot@second ci A=2"]);
    assert_all(Unclear, &["ann@laptop A=1, bot@first ci A=2", "ann@laptop, bot@first ci A=1"]);
}

#[test]
fn a_new_checkout_is_stopped_for_another_user_or_a_first_file() {
    assert_all(
        Mistake,
        &[
            "ann@laptop A=1, bob@desk A=2",
            "ann@laptop A=1 B=1, bob@desk A=1",
            "ann@laptop, ann@desk A=1",
            "bot@runner ci A=1, ann@laptop A=2",
            "git@, ann@laptop A=1",
            "ann@ A=1, bob@desk A=2",
            "ann@container A=1, bob@container A=2",
            "ann@laptop A=1, ann@laptop A=3 failed, bob@desk A=2",
        ],
    );
}

#[test]
fn other_differences_are_questions() {
    assert_all(
        Unclear,
        &[
            "ann@laptop A=1, ann@desk A=2",
            "ann@laptop, ann@laptop A=1",
            "ann@laptop A=1, bob@desk A=2, ann@laptop A=1",
            "ann@laptop A=1, bob@desk",
            "ann@laptop A=1, git@",
            "ann@laptop web.env A=1, bob@desk web.env A=2",
            "ann@ A=1, ann@laptop A=2",
            "ann@, ann@laptop A=1",
            "ann@laptop A=1, bob@ A=2",
        ],
    );
}

#[test]
fn committed_imported_and_accepted_values_need_no_consent() {
    assert_all(
        Intended,
        &[
            "ann@laptop tracked A=1, bob@desk tracked A=2",
            "ann@laptop tracked A=1, bob@desk",
            "git@ A=1, git@ A=2",
            "ann@laptop imported A=1, bob@desk imported A=2",
            "ann@laptop A=1, bob@desk A=2 failed, bob@desk A=2",
            "ann@laptop A=1, bob@desk A=2, ann@laptop A=1 rollback",
        ],
    );
}

#[test]
fn a_message_has_names_and_advice_but_no_values() {
    let destructive_changes =
        findings("ann@laptop KEY=live-4711, bob@desk KEY=test-4711 DEBUG=4711").destructive_changes;
    let DestructiveChange { id, message, .. } = &destructive_changes[0];
    assert_eq!(id, "env-file=.env");
    assert!(message.contains("changes DEBUG, KEY, compared with the one that ann"), "{message}");
    assert!(message.contains("`pontoon env import .env --stack shop`"), "{message}");
    assert!(!message.contains("4711"), "{message}");
}
