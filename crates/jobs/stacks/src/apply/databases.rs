//! How `pontoon db` changes the databases of a stack, and how their passwords stay in sync with
//! their data. The README of this crate has the rules.

pub(crate) mod attached;
pub(crate) mod change;
pub(crate) mod commands;
pub(crate) mod copies;
pub(crate) mod fences;
pub(crate) mod logins;
pub(crate) mod retained;
pub(crate) mod rollout;
