//! What Pontoon knows about database engines: the [list](ENGINES) of them, their images and files,
//! and the scripts that run in their containers. Pure.

mod engines;
pub mod images;
mod managed;
mod preset;
pub mod scripts;
mod server;
pub mod verification;

pub use engines::{Authentication, ENGINES, Engine};
pub use managed::DatabaseEngine;
pub use preset::DumpPreset;
pub use server::{DatabaseLogin, Password, PostgresInstance};
