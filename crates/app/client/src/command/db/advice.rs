//! Makes the `db` commands in a message work as printed. The manager doesn't know how the user has
//! chosen the stack and the cluster.

use pontoon_model::stack::StackName;

use crate::cli::StackChoice;

/// Options, each after a space.
pub(super) struct Advice {
    /// Includes `cluster`.
    stack: String,
    cluster: String,
}

impl Advice {
    pub(super) fn new(choice: &StackChoice, stack: &StackName) -> Self {
        let cluster = choice.cluster.advice();
        let is_chosen = choice.stack.is_some() || choice.namespace.given.is_some();
        match is_chosen && !stack.name.is_empty() {
            true => Self { stack: format!(" {}", choice.advice(stack)), cluster },
            false => Self { stack: cluster.clone(), cluster },
        }
    }

    /// Adds the user's options to each `db` command in backticks.
    pub(super) fn complete(&self, message: &str) -> String {
        let parts = message.split('`').map(|part| match part.starts_with("pontoon db ") {
            true if part.contains(" --stack ") => format!("{part}{}", self.cluster),
            true => format!("{part}{}", self.stack),
            false => part.to_owned(),
        });
        Vec::from_iter(parts).join("`")
    }

    /// Keeps the error's type if it suggests no command.
    pub(super) fn complete_error(&self, error: anyhow::Error) -> anyhow::Error {
        let text = format!("{error:#}");
        let completed = self.complete(&text);
        if completed == text { error } else { anyhow::Error::msg(completed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_gets_each_option_once() {
        let advice =
            Advice { stack: " --stack a --context b".into(), cluster: " --context b".into() };
        assert_eq!(
            advice.complete("see `pontoon db ls`, `db set` or `pontoon db undo x --stack a`"),
            "see `pontoon db ls --stack a --context b`, `db set` or \
             `pontoon db undo x --stack a --context b`"
        );
    }
}
