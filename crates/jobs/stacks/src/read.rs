//! The first layer: what a stack is. It turns a project into a version, a version into its objects
//! and the grants that they need, and finds what follows from the history.

pub(crate) mod apps;
pub(crate) mod attempt;
pub(crate) mod checkout;
pub(crate) mod controls;
pub(crate) mod databases;
pub(crate) mod drift;
pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod isolation;
pub(crate) mod needs;
pub mod one_off;
pub(crate) mod preview_volumes;
pub(crate) mod project_paths;
pub(crate) mod promotion;
pub(crate) mod reader;
pub(crate) mod recorded_volumes;
pub(crate) mod retained_variables;
pub(crate) mod retention;
pub(crate) mod snapshots;
pub(crate) mod source;
pub(crate) mod source_tree;
pub(crate) mod store;
pub(crate) mod takeover;
pub(crate) mod version;
