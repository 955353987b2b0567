//! Runs the tools of a database engine in its pod, from a manager.
//!
//! Each method of a [`DatabaseServer`] is a function in one of the engine's scripts, which run with
//! `exec` in the official images. Passwords travel on standard input. A method can be repeated
//! after any interruption, and none waits for a server to start: see [`EngineError::is_transient`].

mod error;
mod exec;
mod logins;
mod seed;
mod server;
mod standby;
mod transfer;
mod upgrade;

pub use error::EngineError;
pub use logins::ExistingPassword;
pub use seed::Seed;
pub use server::DatabaseServer;
pub use standby::{CommitOverride, ReplicationSettings, StandbyFacts};
pub use transfer::{copy_accounts, copy_main_database};
pub use upgrade::{Comparison, compare, copy_server, upgrade_obstacles};
