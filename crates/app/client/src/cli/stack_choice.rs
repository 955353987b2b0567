//! The options that choose a stack.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;

use super::cluster::ClusterChoice;
use super::namespace::NamespaceChoice;
use crate::output::UsageError;

// Which stack a command is for. clap would show a doc comment as the help.
#[derive(Args, Clone)]
pub struct StackChoice {
    /// Stack name [default: the stack of the current directory]
    #[arg(long, short, global = true, value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    pub stack: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

// A stack's name as a positional argument, for a command that also has a `StackChoice`.
#[derive(Args, Clone, Default)]
pub struct StackArgument {
    /// Stack name, the same as --stack
    #[arg(id = "stack_name", value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,
}

/// A command with subcommands. Without one, it shows the current state.
#[derive(Args)]
pub struct StackAction<C: Subcommand> {
    #[command(subcommand)]
    pub command: Option<C>,
    #[command(flatten)]
    pub choice: StackChoice,
}

impl StackChoice {
    /// Adds a stack that the command line names without `--stack`.
    ///
    /// # Errors
    /// If `--stack` names another stack.
    pub fn with_argument(&self, argument: &StackArgument) -> Result<Self, UsageError> {
        if let (Some(first), Some(second)) = (&argument.name, &self.stack)
            && first != second
        {
            return Err(UsageError(format!(
                "the command names two stacks, {first} and {second}; remove one of them"
            )));
        }
        Ok(Self { stack: argument.name.clone().or_else(|| self.stack.clone()), ..self.clone() })
    }

    /// The options that lead a suggested command to this stack, such as `--stack shop -n staging`.
    pub fn advice(&self, stack: &StackName) -> String {
        let mut words = vec!["--stack", &stack.name];
        // The user's context may select another namespace.
        if stack.namespace != NAMESPACE_DEFAULT || self.namespace.given.is_some() {
            words.extend(["-n", &stack.namespace]);
        }
        pontoon_text::shell::join(words) + &self.cluster.advice()
    }
}

impl ClusterChoice {
    /// The options that lead a suggested command to this cluster, each after a space.
    pub fn advice(&self) -> String {
        let kubeconfig = self.kubeconfig.as_ref().map(|path| path.to_string_lossy());
        [("--kubeconfig", kubeconfig.as_deref()), ("--context", self.context.as_deref())]
            .into_iter()
            .filter_map(|(option, value)| Some(pontoon_text::shell::join([option, value?])))
            .fold(String::new(), |text, option| text + " " + &option)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Example {
        #[command(flatten)]
        argument: StackArgument,
        #[command(flatten)]
        choice: StackChoice,
    }

    fn parse(line: &str) -> Result<StackChoice, UsageError> {
        let example = Example::parse_from(line.split(' '));
        example.choice.with_argument(&example.argument)
    }

    #[test]
    fn the_argument_and_the_option_must_agree() {
        for line in ["show shop", "show --stack shop", "show shop -s shop"] {
            assert_eq!(parse(line).unwrap().stack.as_deref(), Some("shop"), "{line}");
        }
        assert_eq!(parse("show").unwrap().stack, None);
        assert!(parse("show shop --stack blog").is_err());
    }

    #[test]
    fn advice_repeats_the_namespace_and_the_cluster() {
        let advice =
            |line, namespace| parse(line).unwrap().advice(&StackName::new(namespace, "shop"));

        assert_eq!(advice("show", "default"), "--stack shop");
        assert_eq!(advice("show -n default", "default"), "--stack shop -n default");
        assert_eq!(advice("show --context prod", "eu"), "--stack shop -n eu --context prod");
    }
}
