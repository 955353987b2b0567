//! The formats of programs that are written in Go: durations, floats, Docker's sizes, and JSON
//! as `encoding/json` reads and writes it.

pub mod decimal;
pub mod duration;
pub mod float;
pub mod json;
pub mod size;
