//! The protocol that decides which of two PostgreSQL servers is the primary. It is pure, and uses no
//! clock. The README explains it.
//!
//! The store holds a [`Record`], which the [`authority`] changes by compare-and-swap. Each node
//! observes its [`Server`], takes [the next step](node::next), and sends a [`Report`]. `N` is the
//! name of a node.

pub mod authority;
pub mod node;
mod record;
mod report;
mod server;

pub use record::{Member, Phase, Point, Record};
pub use report::{Candidate, Report, Status};
pub use server::{Database, Sender, Server};
