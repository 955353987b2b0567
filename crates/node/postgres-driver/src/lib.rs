//! Observes and changes one PostgreSQL server of a pair, for the [protocol](pontoon_failover). It
//! only reaches the server through commands in its [`Container`]. The README has the details.

mod assess;
mod base_backup;
mod container;
mod driver;
mod error;
mod facts;
mod link;
mod membership;
mod observe;
mod problems;
mod session;
mod start;
mod steps;
mod upkeep;
mod wal;

pub use container::{Command, Container, ExecError, Process};
pub use driver::Driver;
pub use error::Error;
pub use link::Upstream;
pub use observe::Observation;
pub use problems::Problem;
pub use start::{new_certificate, start_script};

/// The file in the data directory that has the copy's term.
pub const TERM_FILE: &str = "pontoon-term";
/// PostgreSQL's default port.
pub const PORT: u16 = 5432;

#[cfg(test)]
mod tests;
