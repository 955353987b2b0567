//! Why the driver couldn't observe or change its server.

use std::io;

use crate::container::ExecError;
use crate::problems::Problem;

/// Except for obstacles, trying again may help.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("PostgreSQL isn't running; see the database's log")]
    Stopped,
    #[error("PostgreSQL has restarted")]
    Restarted,
    #[error("PostgreSQL is still replaying its WAL")]
    Replaying,
    #[error("PostgreSQL is read-only")]
    ReadOnly,
    #[error("timed out waiting for {0}; see the database's log")]
    TimedOut(&'static str),
    /// The command's own message.
    #[error("{0}")]
    Failed(String),
    #[error("a command in the database's container broke off: {0}")]
    BrokeOff(#[from] io::Error),
    #[error("PostgreSQL gave an unexpected answer about {0}")]
    Unexpected(&'static str),
    #[error("the primary's address isn't known yet")]
    NoUpstream,
    #[error("the replication password has characters other than visible ASCII")]
    BadPassword,
    #[error("couldn't create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("{}", Vec::from_iter(.0.iter().map(Problem::to_string)).join(". "))]
    Obstacles(Vec<Problem>),
}
