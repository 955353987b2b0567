//! The protocol that decides which copy of a replicated volume may be written. It is pure, and uses
//! no clock. The README explains it.
//!
//! The store holds a [`Record`], which the [`authority`] changes by compare-and-swap. Each node
//! keeps a [`Note`] beside its copy, takes [the next step](replica::next), and sends a [`Report`].
//! `N` is the name of a node.

pub mod authority;
mod note;
mod record;
pub mod replica;

pub use note::Note;
pub use record::{Phase, Record, Report, Status};
