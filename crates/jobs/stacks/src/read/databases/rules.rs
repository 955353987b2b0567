//! Decides whether a password is written to a database. Pure.
//!
//! A password that stops working by itself is never set again: somebody may have replaced it by
//! hand, because it had leaked.

use pontoon_stack_types::{LoginState, LoginStatus};

use super::server::is_other_data;

/// Why the logins of a database are looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// The running version is checked.
    Check,
    Deployment,
    /// A failed deployment is rolled back.
    Rollback,
    /// The user has run `db reset-password`.
    Reset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The password is new. A deployment fails if it can't be set.
    Set,
    /// It worked before the data was replaced, so it is set if the server rejects it.
    Repair,
    /// A rejection is only reported.
    Check,
    /// A deployment is changing this login.
    Skip,
}

/// A password that a stack has.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'c> {
    pub digest: &'c str,
    pub is_generated: bool,
    /// Whether the data may be a copy of another stack's, as that of a preview is.
    pub may_be_cloned: bool,
    /// Identifies the data that the server has now.
    pub data: &'c str,
}

pub(crate) fn next_step(
    known: Option<&LoginStatus>,
    candidate: Candidate<'_>,
    occasion: Occasion,
) -> Step {
    let is_deploying = occasion != Occasion::Check;
    let Some(known) = known.filter(|_| occasion != Occasion::Reset) else {
        return match occasion {
            Occasion::Reset => Step::Set,
            _ if is_deploying && candidate.is_generated => Step::Set,
            _ if is_deploying && candidate.may_be_cloned => Step::Repair,
            _ => Step::Check,
        };
    };

    if known.digest != candidate.digest || known.state == LoginState::Disabled {
        let was_revoked = known.revoked_digest.as_deref() == Some(candidate.digest);
        return match occasion {
            Occasion::Check => Step::Skip,
            Occasion::Rollback if was_revoked => Step::Check,
            _ => Step::Set,
        };
    }
    match known.state {
        LoginState::Working if is_other_data(&known.data, candidate.data) => Step::Repair,
        _ => Step::Check,
    }
}

/// The digest that a rollback must not set, once a login has the password with this digest.
pub(crate) fn revoked_digest(known: Option<&LoginStatus>, digest: &str) -> Option<String> {
    let known = known?;
    if known.digest == digest {
        return known.revoked_digest.clone();
    }
    (known.state == LoginState::Rejected).then(|| known.digest.clone())
}

#[cfg(test)]
mod tests {
    use LoginState::{Disabled, Rejected, Unchecked, Working};

    use super::*;

    fn known(state: LoginState) -> LoginStatus {
        LoginStatus { digest: "old".into(), data: "first".into(), state, ..LoginStatus::default() }
    }

    fn candidate<'c>(digest: &'c str, data: &'c str) -> Candidate<'c> {
        Candidate { digest, data, is_generated: false, may_be_cloned: false }
    }

    #[test]
    fn a_password_is_set_only_if_it_is_new_or_worked_before_a_restore() {
        for (state, digest, data, expected) in [
            (Working, "new", "first", Step::Set),
            (Rejected, "new", "first", Step::Set),
            (Unchecked, "new", "first", Step::Set),
            (Working, "old", "restored", Step::Repair),
            (Working, "old", "first", Step::Check),
            (Rejected, "old", "restored", Step::Check),
            (Unchecked, "old", "restored", Step::Check),
        ] {
            let step =
                next_step(Some(&known(state)), candidate(digest, data), Occasion::Deployment);
            assert_eq!(step, expected, "{state:?} {digest} {data}");
        }
    }

    #[test]
    fn existing_data_keeps_its_password_when_a_stack_is_created_on_it() {
        let of_files = candidate("new", "first");
        let generated = Candidate { is_generated: true, ..of_files };
        let of_preview = Candidate { may_be_cloned: true, ..of_files };

        let steps =
            [of_files, generated, of_preview].map(|it| next_step(None, it, Occasion::Deployment));

        assert_eq!(steps, [Step::Check, Step::Set, Step::Repair]);
    }

    #[test]
    fn a_check_neither_undoes_a_change_nor_enables_a_login() {
        for (state, digest) in [(Working, "new"), (Disabled, "old")] {
            let step = next_step(Some(&known(state)), candidate(digest, "first"), Occasion::Check);
            assert_eq!(step, Step::Skip);
        }
    }

    #[test]
    fn a_failed_deploy_does_not_bring_back_a_password_that_was_replaced_by_hand() {
        for (state, expected) in [(Working, Step::Set), (Rejected, Step::Check)] {
            let changed = LoginStatus {
                digest: "new".to_owned(),
                revoked_digest: revoked_digest(Some(&known(state)), "new"),
                ..known(Working)
            };

            let step = next_step(Some(&changed), candidate("old", "first"), Occasion::Rollback);

            assert_eq!(step, expected);
        }
    }
}
