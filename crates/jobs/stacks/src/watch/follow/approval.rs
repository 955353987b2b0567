//! What a commit gets without a person's approval. Pure.

use pontoon_model::grant::{self, Grants};
use pontoon_model::stack::ANNOTATION_FIRST_COMMIT;
use pontoon_stack_types::Stack;

/// Adds the grants that a commit may take to the stack, and returns those that it must wait for.
/// Only the first commit takes any.
pub(super) fn take_grants(stack: &mut Stack, needs: &Grants) -> Grants {
    let annotations = stack.metadata.annotations.get_or_insert_default();
    let allowed = annotations.remove(ANNOTATION_FIRST_COMMIT).unwrap_or_default();
    let may_take = |need: &grant::Grant| allowed.split(',').any(|kind| kind == need.kind.name());

    let missing = grant::missing(needs, &stack.spec.granted()).into_iter();
    let (taken, awaited): (Grants, Grants) = missing.partition(may_take);
    stack.spec.grants.get_or_insert_default().extend(grant::texts(&taken));
    awaited
}

/// Leaves only domains and ports to the commits after the first attempt: nobody has asked for
/// those. Returns whether that changes the stack.
pub(super) fn narrow(stack: &mut Stack) -> bool {
    let annotations = stack.metadata.annotations.as_mut();
    let Some(allowed) = annotations.and_then(|all| all.get_mut(ANNOTATION_FIRST_COMMIT)) else {
        return false;
    };
    let kinds = grant::GrantKind::ALL.into_iter().filter(|kind| kind.is_held_by_writers());
    let narrow = Vec::from_iter(kinds.map(grant::GrantKind::name)).join(",");
    std::mem::replace(allowed, narrow) != *allowed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants(texts: &[&str]) -> Grants {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn newly_followed(kinds: &str) -> Stack {
        let mut stack = Stack::default();
        stack.metadata.annotations =
            Some([(ANNOTATION_FIRST_COMMIT.to_owned(), kinds.to_owned())].into());
        stack
    }

    #[test]
    fn only_the_first_commit_gets_what_its_person_holds() {
        let mut stack = newly_followed("domain,port");
        let awaited = take_grants(&mut stack, &grants(&["domain=a.test", "host-path=/"]));
        assert_eq!(
            (awaited, stack.spec.granted()),
            (grants(&["host-path=/"]), grants(&["domain=a.test"]))
        );

        let second = grants(&["domain=a.test", "domain=b.test"]);
        assert_eq!(take_grants(&mut stack, &second), grants(&["domain=b.test"]));
    }

    #[test]
    fn a_failed_first_commit_leaves_no_host_path_to_the_next() {
        let mut stack = newly_followed("domain,port,host-path");
        assert_eq!([narrow(&mut stack), narrow(&mut stack)], [true, false]);

        let awaited = take_grants(&mut stack, &grants(&["port=80", "host-path=/"]));
        assert_eq!(awaited, grants(&["host-path=/"]));
    }
}
