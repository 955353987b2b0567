//! Why an expression does not compile, or has no value.

use std::fmt;
use std::sync::Arc;

/// The most characters of a user's text that a message repeats.
const EXCERPT_MAX: usize = 256;

/// Why an evaluation has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The expression costs more than one expression may.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The budget that it shares with others is used up.
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will be run"
    )]
    Budget,
    /// An error in the language's sense, which `&&`, `||`, `all` and `exists` can absorb.
    #[error("{0}")]
    Failed(Arc<str>),
}

impl Error {
    pub(crate) fn new(message: impl Into<Arc<str>>) -> Error {
        Error::Failed(message.into())
    }
}

/// Fails with a message.
pub(crate) fn fail<T>(message: impl Into<Arc<str>>) -> Result<T, Error> {
    Err(Error::new(message))
}

/// Fails because a value has the wrong type.
pub(crate) fn no_overload<T>() -> Result<T, Error> {
    fail("no such overload")
}

/// The beginning of a text, for a message.
pub(crate) fn excerpt(text: &str) -> &str {
    text.char_indices().nth(EXCERPT_MAX).map_or(text, |(end, _)| &text[..end])
}

/// What is wrong at a byte of an expression.
#[derive(Debug)]
pub(crate) struct Fault {
    pub at: usize,
    pub message: String,
}

/// Fails at a byte of an expression.
pub(crate) fn fault<T>(at: usize, message: impl Into<String>) -> Result<T, Fault> {
    Err(Fault { at, message: message.into() })
}

/// The first fault of an expression. It prints as in Kubernetes: position, message, the line, and a
/// mark below it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompileError {
    line_number: usize,
    /// The characters before the fault in its line.
    column: usize,
    line: String,
    message: String,
}

impl CompileError {
    pub(crate) fn new(text: &str, fault: Fault) -> CompileError {
        let before = &text[..text.floor_char_boundary(fault.at)];
        let start = before.rfind('\n').map_or(0, |newline| newline + 1);
        CompileError {
            line_number: before.matches('\n').count() + 1,
            column: before[start..].chars().count(),
            line: text[start..].lines().next().unwrap_or_default().replace('\t', " "),
            message: fault.message,
        }
    }
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// A longer line is not repeated.
        const LINE_MAX: usize = 16_384;
        let CompileError { line_number, column, line, message } = self;
        write!(f, "ERROR: <input>:{line_number}:{}: {message}", column + 1)?;
        if !line.is_empty() && line.len() <= LINE_MAX {
            write!(f, "\n | {line}\n | {}^", ".".repeat(*column))?;
        }
        Ok(())
    }
}

impl std::error::Error for CompileError {}
