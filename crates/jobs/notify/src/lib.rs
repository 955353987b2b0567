//! The history of problems and changes, and the notifications about them. The README of this crate
//! says how a problem becomes a message.

mod address;
pub mod channel;
mod courier;
mod formats;
pub mod incident;
mod leader;
mod mail;
mod message;
pub mod outbox;
pub mod problem;
pub mod records;
mod retention;
mod send;
pub mod silence;
mod tracker;

pub use leader::run;
pub use send::send_test;
