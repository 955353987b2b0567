//! The requests and responses of the admin API. The daemon and the CLI share them, so renaming a
//! field is a compile error.
//!
//! Their JSON is a released format, and a client may be older or newer than its daemon. So responses
//! accept unknown fields, and use defaults for missing ones.

pub mod cluster;
pub mod data;
pub mod databases;
pub mod operations;
pub mod services;
pub mod workload_names;
