//! Options of `names`, the internal command that lists candidates for shell completion.

use clap::{Args, ValueEnum};

use super::StackChoice;

/// Options of `names`.
#[derive(Args)]
pub struct NamesOptions {
    /// Kind of names to list
    pub kind: NameKind,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// The things whose names a shell can complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NameKind {
    Stack,
    Service,
    Volume,
    Node,
    Context,
}
