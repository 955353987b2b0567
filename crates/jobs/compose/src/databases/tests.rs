//! Tests of the databases in a rendered stack.
