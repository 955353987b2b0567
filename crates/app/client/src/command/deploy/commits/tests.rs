//! The rules for commits and branches. In a history such as "cba", each letter is a commit whose
//! parent is the next one, and a later letter was committed later.

use jiff::Timestamp;
use pontoon_model::stack::StackName;

use super::*;
use crate::command::git_head::LoggedCommit;

const PROJECT: &str = "git.test/team/shop";

fn log(history: &str) -> CommitLog {
    let commit = |(position, letter): (usize, char)| {
        let time = Timestamp::from_second(i64::from(u32::from(letter))).ok();
        LoggedCommit {
            id: letter.to_string(),
            tree: format!("tree of {letter}"),
            parents: history[position + 1..].chars().take(1).map(String::from).collect(),
            authored_at: time,
            committed_at: time,
            message: format!("Change {letter}"),
        }
    };
    CommitLog(history.char_indices().map(commit).collect())
}

/// A user's checkout. The words are `ci`, `tag`, `shallow`, `dirty`, `detached`, or else a branch.
fn clone_of(user: &str, history: &str, words: &str) -> Candidate {
    let mut new = Candidate { project: PROJECT.to_owned(), ..Candidate::default() };
    new.checkout = Checkout { id: user.to_owned(), user: user.to_owned(), ..Checkout::default() };
    new.log = log(history);

    let id = history[..1].to_owned();
    let subject = format!("Change {id}");
    let mut head = GitHead { id, subject, branch: "main".to_owned(), ..GitHead::default() };
    for word in words.split_whitespace() {
        match word {
            "ci" => new.checkout.is_ci = true,
            "tag" => head.is_tagged = true,
            "dirty" => head.has_uncommitted_changes = true,
            "detached" => head.branch.clear(),
            "shallow" => {
                head.is_shallow = true;
                new.log.0.truncate(1);
            }
            branch => branch.clone_into(&mut head.branch),
        }
    }
    Candidate { head: Some(head), ..new }
}

fn deployed(user: &str, history: &str, words: &str) -> StackDeployment {
    let from = clone_of(user, history, words);
    let mut deployment = StackDeployment::default();
    deployment.status.phase = DeploymentPhase::Succeeded;
    "shop".clone_into(&mut deployment.spec.stack);
    user.clone_into(&mut deployment.spec.user);
    deployment.spec.version.commit = from.commit();

    let checkout = from.checkout.clone();
    from.record(&mut deployment.spec.version, Some(checkout));
    deployment
}

fn origin(deployment: &mut StackDeployment) -> &mut ProjectOrigin {
    deployment.spec.version.origin.as_mut().unwrap()
}

/// `fetched` is another history that the checkout's repository has.
fn find(history: &[StackDeployment], new: &Candidate, fetched: &str) -> Option<Finding> {
    let read_log = |id: &str| log(fetched.find(id).map_or("", |start| &fetched[start..]));
    dropped::check(new, history, &read_log)
}

fn level(finding: Option<&Finding>) -> &'static str {
    match finding {
        None => "passes",
        Some(Finding::Note(_)) => "notes",
        Some(Finding::Question(_)) => "asks",
        Some(Finding::DestructiveChange(_)) => "stops",
    }
}

fn outcome(history: &[StackDeployment], new: &Candidate, fetched: &str) -> &'static str {
    level(find(history, new, fetched).as_ref())
}

#[test]
fn a_checkout_must_include_what_a_colleague_deployed() {
    let history = [deployed("alice", "ba", "")];
    for (own, words, fetched, expected) in [
        ("cba", "", "", "passes"),
        ("ba", "", "", "passes"),
        ("a", "", "", "stops"),
        ("a", "", "ba", "stops"),
        ("ca", "", "", "stops"),
        ("ca", "cart", "ba", "stops"),
        ("ca", "ci", "", "stops"),
        ("ca", "ci release", "", "asks"),
        ("a", "detached", "ba", "asks"),
    ] {
        let new = clone_of("bob", own, words);
        assert_eq!(outcome(&history, &new, fetched), expected, "{own} {words} {fetched}");
    }
}

#[test]
fn the_error_names_the_commit_and_who_deployed_it() {
    let mut history = [deployed("alice", "ba", ""), deployed("alice", "ba", "")];
    "carol, who set a variable".clone_into(&mut history[1].spec.user);

    let Some(Finding::DestructiveChange(change)) = find(&history, &clone_of("bob", "a", ""), "")
    else {
        panic!()
    };
    let expected =
        "commit b (\"Change b\"), which alice deployed to shop. To keep it, run `git pull`";
    assert!(change.message.contains(expected), "{}", change.message);
}

#[test]
fn an_older_tag_can_be_deployed() {
    let history = [deployed("alice", "ba", "")];
    for (words, fetched, expected) in [
        ("tag detached", "ba", "notes"),
        ("tag detached", "", "asks"),
        ("tag detached shallow ci", "", "asks"),
        ("tag release", "ba", "asks"),
        // This checkout was last pulled at a release.
        ("tag", "ba", "stops"),
    ] {
        assert_eq!(outcome(&history, &clone_of("bob", "a", words), fetched), expected, "{words}");
    }
}

#[test]
fn a_shallow_clone_is_never_stopped() {
    for (old_words, own, expected) in [
        ("", "cba", "passes"),
        ("", "dcba", "asks"),
        ("", "a", "asks"),
        ("ci shallow", "dcba", "passes"),
        ("ci shallow", "a", "asks"),
        ("ci shallow hotfix", "dcba", "asks"),
    ] {
        let history = [deployed("alice", "ba", old_words)];
        let new = clone_of("runner", own, "ci shallow");
        assert_eq!(outcome(&history, &new, ""), expected, "{old_words} {own}");
    }
}

#[test]
fn a_pipeline_follows_a_force_push_but_not_an_outdated_job() {
    let history = [deployed("runner 1", "ba", "ci")];
    assert_eq!(outcome(&history, &clone_of("runner 2", "ca", "ci"), ""), "asks");
    assert_eq!(outcome(&history, &clone_of("runner 2", "a", "ci"), "ba"), "stops");
    assert_eq!(outcome(&history, &clone_of("runner 2", "a", "ci detached"), "ba"), "asks");
}

#[test]
fn a_checkout_may_rewrite_only_its_own_commits() {
    let history = [deployed("alice", "ba", ""), deployed("bob", "cba", "")];
    assert_eq!(outcome(&history, &clone_of("bob", "dba", ""), "cba"), "passes");
    assert_eq!(outcome(&history, &clone_of("bob", "da", ""), "cba"), "stops");

    let already_dropped = [deployed("alice", "ba", ""), deployed("bob", "ca", "")];
    assert_eq!(outcome(&already_dropped, &clone_of("bob", "da", ""), "ca"), "passes");
}

#[test]
fn a_squashed_or_rebased_commit_is_included() {
    let history = [deployed("alice", "ba", "cart")];
    let original = log("ba").0.remove(0);
    let merged = log("ca").0.remove(0);
    let with_message = |text: &str| LoggedCommit { message: text.to_owned(), ..merged.clone() };
    for (commit, expected) in [
        (with_message("Change b (#12)"), "passes"),
        (with_message("Add a cart (#12)\n\n* Change b\n* Fix it"), "passes"),
        (with_message("Squashed commit of the following:\n\ncommit b"), "passes"),
        (LoggedCommit { tree: original.tree.clone(), ..merged.clone() }, "passes"),
        (LoggedCommit { authored_at: original.authored_at, ..with_message("Change b") }, "passes"),
        (with_message("Change b"), "stops"),
    ] {
        let mut new = clone_of("bob", "ca", "");
        new.log.0[0] = commit;
        assert_eq!(outcome(&history, &new, ""), expected, "{:?}", new.log.tip());
    }
}

#[test]
fn a_revert_is_not_mistaken_for_the_commit_that_it_restores() {
    let mut history = [deployed("alice", "cba", "")];
    origin(&mut history[0]).commit.as_mut().unwrap().tree = "tree of a".to_owned();
    assert_eq!(outcome(&history, &clone_of("bob", "ba", ""), ""), "stops");
}

#[test]
fn only_what_runs_or_is_starting_counts() {
    let new = clone_of("bob", "ca", "");
    let mut history = vec![deployed("alice", "a", ""), deployed("alice", "ba", "")];
    for (phase, expected) in
        [(DeploymentPhase::RollingOut, "stops"), (DeploymentPhase::RolledBack, "passes")]
    {
        history[1].status.phase = phase;
        assert_eq!(outcome(&history, &new, ""), expected);
    }

    history[1].status.phase = DeploymentPhase::Succeeded;
    let rollback = history[0].clone();
    history.push(rollback);
    assert_eq!(outcome(&history, &new, ""), "passes");
}

#[test]
fn a_deploy_by_an_older_client_may_have_been_from_this_checkout() {
    let mut history = [deployed("bob", "ba", "")];
    history[0].spec.version.forget_checkout();
    assert_eq!(outcome(&history, &clone_of("bob", "ca", ""), "ba"), "asks");
    assert_eq!(outcome(&history, &clone_of("bob", "ca", ""), ""), "stops");

    origin(&mut history[0]).is_followed = true;
    assert_eq!(outcome(&history, &clone_of("bob", "ca", ""), "ba"), "stops");
}

#[test]
fn a_promoted_commit_is_from_elsewhere() {
    let mut history = [deployed("bob", "ba", "")];
    origin(&mut history[0]).commit.as_mut().unwrap().is_promoted = true;
    assert_eq!(outcome(&history, &clone_of("bob", "a", ""), "ba"), "stops");
}

#[test]
fn what_git_cannot_compare_is_a_question() {
    let history = [deployed("alice", "ba", "dirty")];
    assert_eq!(outcome(&history, &Candidate::default(), ""), "asks");
    assert_eq!(outcome(&history, &clone_of("bob", "ba", ""), ""), "asks");
    assert_eq!(outcome(&history, &clone_of("bob", "cba", ""), ""), "passes");

    let elsewhere = |own| Candidate { project: "/tmp/1".to_owned(), ..clone_of("bob", own, "") };
    assert_eq!(outcome(&history, &elsewhere("z"), ""), "asks");
    assert_eq!(outcome(&history, &elsewhere("a"), ""), "stops");
}

#[test]
fn a_stack_does_not_switch_to_the_branch_of_another() {
    let mut staging = Stack::default();
    staging.metadata.name = Some("staging".to_owned());
    staging.metadata.namespace = Some("default".to_owned());
    staging.spec.version = deployed("alice", "a", "cart").spec.version;
    let stacks = [staging];

    let outcome = |branches: &[&str], choice: BranchChoice<'_>| {
        let history = Vec::from_iter(branches.iter().map(|words| deployed("alice", "a", words)));
        let finding = choice.check(&history, &stacks).filter(|_| choice.is_switch(&history));
        level(finding.as_ref())
    };
    let cart = || BranchChoice {
        stack: StackName::new("default", "shop"),
        project: PROJECT,
        branch: "cart",
        is_named: false,
        is_ci: false,
    };
    for (branches, expected) in [
        (&["main"][..], "stops"),
        (&["main", "detached"], "stops"),
        (&["cart", "main"], "stops"),
        (&["HEAD"], "stops"),
        (&["detached"], "asks"),
        (&["cart", "detached"], "passes"),
        (&[], "passes"),
    ] {
        assert_eq!(outcome(branches, cart()), expected, "{branches:?}");
    }

    assert_eq!(outcome(&["main"], BranchChoice { is_named: true, ..cart() }), "stops");
    assert_eq!(outcome(&["cart", "main"], BranchChoice { is_named: true, ..cart() }), "asks");
    assert_eq!(outcome(&["main"], BranchChoice { is_ci: true, ..cart() }), "asks");
    assert_eq!(outcome(&["main"], BranchChoice { branch: "other", ..cart() }), "passes");
    let other_app = BranchChoice { project: "git.test/team/shop/admin", ..cart() };
    assert_eq!(outcome(&["main"], other_app), "passes");
}
