//! Admission by webhooks and policies, and the calls of conversion webhooks. Every manager follows
//! the configurations itself. The rules are in `pontoon-admission`; this crate reads the cluster
//! for them, and makes the calls.

mod call;
mod client;
mod compute;
mod following;
mod metrics;
mod mutate;
mod plugin;
mod subject;
mod validate;

pub use plugin::start;

#[cfg(test)]
mod tests;
