//! Refuses options that can't work, before they are stored: invalid limits, and options that the
//! previous release would ignore if it became the leader. Pure.

use pontoon_compose::{LimitError, Limits};
use pontoon_stack_types::Stack;

const OPTIONS_PROTOCOL: u32 = 11;

#[derive(Debug, thiserror::Error)]
pub(super) enum OptionError {
    #[error(
        "arguments for --image are available one hour after all managers are upgraded; until \
         then, set `command` in a Compose file"
    )]
    EarlyArguments,
    #[error(
        "--memory and --cpus are available one hour after all managers are upgraded; until then, \
         set `mem_limit` and `cpus` in a Compose file"
    )]
    EarlyLimits,
    #[error(transparent)]
    InvalidLimit(#[from] LimitError),
}

pub(super) fn check(stack: &Stack, protocol: u32) -> Result<(), OptionError> {
    let version = &stack.spec.version;
    // A repository's settings are only used once its commit has been fetched.
    let of_git = stack.spec.git.as_ref().and_then(|git| git.app.as_ref());
    let mut has_limits = !version.controls.limits.is_empty();
    for app in version.app.iter().chain(of_git) {
        Limits::parse(&app.limits)?;
        has_limits |= !app.limits.is_empty();
    }

    if protocol >= OPTIONS_PROTOCOL {
        return Ok(());
    }
    if version.app.as_ref().is_some_and(|app| !app.args.is_empty()) {
        return Err(OptionError::EarlyArguments);
    }
    if has_limits { Err(OptionError::EarlyLimits) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn arguments_wait_for_the_new_protocol() {
        let stack = |args: &[&str]| -> Stack {
            let app = json!({"image": "a", "args": args});
            serde_json::from_value(json!({"spec": {"version": {"app": app}}})).unwrap()
        };
        assert!(check(&stack(&["serve"]), 10).is_err());
        assert!(check(&stack(&["serve"]), 11).is_ok());
        assert!(check(&stack(&[]), 10).is_ok());
    }

    #[test]
    fn limits_must_be_valid_and_wait_for_the_new_protocol() {
        let stack = |memory: &str| -> Stack {
            let git = json!({"app": {"limits": {"memory": memory}}});
            serde_json::from_value(json!({"spec": {"git": git}})).unwrap()
        };
        assert!(check(&stack("1g"), 11).is_ok());
        assert!(matches!(check(&stack("1g"), 10), Err(OptionError::EarlyLimits)));
        assert!(matches!(check(&stack("lots"), 11), Err(OptionError::InvalidLimit(_))));
    }
}
