//! The Common Expression Language, with Kubernetes' libraries and a cost meter.
//!
//! An [`Environment`] declares variables and compiles an expression to a [`Program`]. That runs on
//! [`Bindings`], which borrow JSON, and takes its cost from a [`Budget`]. The crate's README has
//! the limits, and the differences from Kubernetes.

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
