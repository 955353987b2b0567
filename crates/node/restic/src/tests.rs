//! Tests of whole jobs.
