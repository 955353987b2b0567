//! Progress events of long operations on a stack.

/// What happens while a stack is deployed, removed or imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StackEvent {
    /// Something was created, changed or removed.
    Done(String),
    /// A notice to the user.
    Notice(String),
    /// What the command is waiting for.
    Waiting(String),
}

/// Receives the events.
pub type StackReporter<'r> = dyn Fn(StackEvent) + Send + Sync + 'r;
