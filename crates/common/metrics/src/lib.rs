//! What all parts share about metrics: the use of CPU and memory, and its history.

pub mod health;
pub mod hosts;
pub mod instruments;
pub mod maps;
pub mod process;
pub mod registry;
pub mod ring;
pub mod series;
pub mod table;
pub mod usage;
