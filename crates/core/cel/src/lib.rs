//! The Common Expression Language, with Kubernetes' libraries and a cost meter.
//!
//! An [`Environment`] declares variables and compiles an expression to a [`Program`]. That runs on
//! [`Bindings`], which borrow JSON, and takes its cost from a [`Budget`]. The crate's README has
//! the limits, and the differences from Kubernetes.

// Expressions run on a manager, so they must be bounded in time, memory and stack. The crates
// `cel`, `kube-cel` and `cel-core` have no cost meter, and their parsers can overflow the stack.
// Our cost is at most Kubernetes', and steps are counted beside it, because Kubernetes undercharges
// some work. Cost isn't estimated in advance, since a high estimate would refuse real definitions.
// Where Kubernetes and the specification differ, Kubernetes is right.
//
// Of the 1,481 applicable cases of cel-spec (commit 508bd98), 1,379 pass, 66 are refused by the
// checker, and 36 differ as in Kubernetes. kube-apiserver 1.34.3 accepted none that we refuse, and
// charged at least our cost in 131 comparisons.

mod access;
mod check;
mod compare;
mod environment;
mod error;
mod evaluate;
pub mod format;
mod functions;
mod lexer;
mod meter;
mod node;
mod parser;
mod pattern;
#[cfg(test)]
mod tests;
mod time;
mod types;
mod url;
mod value;

pub use access::{AccessCheck, AccessTarget, Authorizer, Decision, ResourceAttributes};
pub use environment::Environment;
pub use error::{CompileError, Error};
pub use evaluate::{Bindings, Program};
pub use meter::{Budget, EXPRESSION_COST, MATCH_CONDITIONS_COST, OBJECT_COST};
pub use pattern::{Pattern, PatternError};
pub use types::Type;
pub use value::{List, Map, Opaque, Text, Value};
