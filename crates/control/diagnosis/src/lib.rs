//! What is wrong with an object, and why. The dashboard and the command line show these findings,
//! and have no rules of their own.
//!
//! Each kind of object has a module whose functions return [`Finding`]s. A finding has a typed
//! [`Cause`], so callers match on variants and never on sentences. The crate is pure: objects,
//! [Warning events](warnings) and the [time](Clock) are arguments.
//!
//! A finding records the other resources that it was read from, because not every user may list
//! them. Where such a resource has the best cause, a second finding follows with what the object
//! alone shows. A caller takes the first of the worst findings that its user may see.

pub mod app;
pub mod backup;
pub mod cause;
pub mod claim;
mod clock;
pub mod custom;
pub mod expiry;
mod finding;
pub mod fit;
pub mod host;
pub mod node;
pub mod pairs;
pub mod paths;
pub mod pod;
pub mod pod_reason;
mod printed;
pub mod routes;
pub mod service;
mod sight;
pub mod stack;
pub mod warnings;
pub mod words;
pub mod workload;

pub use cause::Cause;
pub use clock::Clock;
pub use finding::{Evidence, Finding, Show, State};
pub use sight::Sight;
