//! The list of stack problems.

use std::collections::BTreeMap;

/// Problem descriptions, by namespace and stack.
pub type StackProblems = BTreeMap<String, BTreeMap<String, Vec<String>>>;
