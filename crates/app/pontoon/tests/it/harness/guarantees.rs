//! Tests of the harness, with a scenario whose state is the list of the checks that ran on it.

use std::sync::{Arc, Mutex, mpsc};

use super::run::Outcome;
use super::{Check, State, tests};

tests![
    checks_share_one_state,
    a_check_alone_runs_after_what_it_needs,
    a_failure_hides_no_other_check,
    a_prerequisite_never_runs_after_a_later_check
];

/// The names of the checks, and of those that each needs.
const CHECKS: [(&str, &[&str]); 5] =
    [("a", &[]), ("b", &[]), ("c", &["a"]), ("d", &["b"]), ("e", &["c"])];

/// Runs some checks. Returns their outcomes, and for each check that ran all that had run on its
/// state by then.
fn run(selected: &[usize], failing: &'static str) -> (Vec<Outcome>, Vec<String>) {
    let state = State::new(|| Some(String::new()));
    let histories = Arc::new(Mutex::new(Vec::new()));
    let checks = CHECKS.map(|(name, after)| {
        let histories = Arc::clone(&histories);
        let run = state.check(move |history| {
            history.push_str(name);
            histories.lock().unwrap().push(history.clone());
            if name == failing {
                // Unlike a panic, this prints nothing.
                std::panic::resume_unwind(Box::new("wrong"));
            }
        });
        Check { name: name.to_owned(), after: after.iter().map(|&n| n.to_owned()).collect(), run }
    });
    let (sender, outcomes) = mpsc::channel();
    let selected: Vec<_> = selected.iter().map(|index| (*index, sender.clone())).collect();
    state.scenario("it::example", checks.into()).run(&selected);
    (outcomes.try_iter().collect(), histories.lock().unwrap().clone())
}

fn checks_share_one_state() {
    let (outcomes, histories) = run(&[0, 1, 2, 3, 4], "");
    assert_eq!(outcomes, vec![Outcome::Passed; 5]);
    assert_eq!(histories, ["a", "ab", "abc", "abcd", "abcde"]);
}

fn a_check_alone_runs_after_what_it_needs() {
    let (outcomes, histories) = run(&[4], "");
    assert_eq!(outcomes, [Outcome::Passed]);
    assert_eq!(histories, ["a", "ac", "ace"]);
}

fn a_failure_hides_no_other_check() {
    let (outcomes, histories) = run(&[0, 1, 2, 3, 4], "b");
    let failed = |message: &str| Outcome::Failed(message.to_owned());
    let needs_b = failed("it needs b, which failed: wrong");
    let passed = || Outcome::Passed;
    assert_eq!(outcomes, [passed(), failed("wrong"), passed(), needs_b, passed()]);
    assert_eq!(histories, ["a", "ab", "a", "ac", "ace"]);
}

fn a_prerequisite_never_runs_after_a_later_check() {
    let (outcomes, histories) = run(&[3, 4], "");
    assert_eq!(outcomes, [Outcome::Passed, Outcome::Passed]);
    assert_eq!(histories, ["b", "bd", "a", "ac", "ace"]);
}
