//! Small functions that several layers use. They import nothing from the layers.

pub(crate) mod blocking;
pub(crate) mod lines;
pub(crate) mod log;
pub(crate) mod owner;
pub(crate) mod passwords;
pub(crate) mod workloads;
