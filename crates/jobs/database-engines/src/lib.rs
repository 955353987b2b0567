//! Runs the tools of PostgreSQL, MariaDB, Redis and Valkey in a database's pod, from a manager.
//!
//! Each method of a [`DatabaseServer`] is a function in one of the shell scripts, which run with
//! `exec` in the official images. Passwords travel on standard input. A method can be repeated
//! after any interruption, and none waits for a server to start: see [`EngineError::is_transient`].

mod error;
mod exec;
mod logins;
mod scripts;
mod server;
mod transfer;
mod upgrade;

pub use error::EngineError;
pub use logins::ExistingPassword;
pub use scripts::{Tool, tool_command};
pub use server::DatabaseServer;
pub use transfer::{copy_accounts, copy_main_database};
pub use upgrade::{Comparison, compare, copy_server, upgrade_obstacles};

/// The name of an added database on its server, and of the account that owns it.
pub const APP_NAME: &str = "app";
