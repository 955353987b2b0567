//! The examples of this crate are the load generators and stand-alone servers that `bench/run` uses.

// Only a dependency for its features.
use pontoon as _;
