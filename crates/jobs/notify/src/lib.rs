//! The history of problems and changes, and the notifications about them. The README of this crate
//! says how a problem becomes a message.

mod address;
mod alarm;
pub mod channel;
mod channel_health;
mod courier;
mod deployments;
mod formats;
mod host;
pub mod incident;
mod leader;
mod mail;
pub mod message;
pub mod outbox;
pub mod records;
mod retention;
mod retry;
mod send;
pub mod silence;
mod tracker;

pub use alarm::Alarm;
pub use channel_health::channel_findings;
pub use deployments::describe_deployment;
pub use host::NotifyHost;
pub use leader::run;
pub use send::send_test;
