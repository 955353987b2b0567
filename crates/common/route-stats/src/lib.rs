//! Request counts and latency per route, where a route is a host and a path pattern. Pure.
//!
//! The proxy turns each path into a [`pattern`], and counts it in a [`tally`] in a bounded table
//! ([`paths`]). The daemon adds these tables to a week of [`history`], which answers a [`query`].
//! Clients choose the paths, so each stage has a limit. Requests beyond a limit move to a coarser
//! row, and are never dropped from the totals.

// Statistics stay on the nodes, because they change with every request and anybody can choose the
// paths. Every limit moves requests to a coarser row, so totals stay exact. Nodes store histograms,
// because percentiles can't be summed, and record the Ingress, so the data path needn't know
// stacks. Nodes choose their rows independently, so a rare route's row can be incomplete.

pub mod history;
pub mod paths;
pub mod pattern;
pub mod query;
mod series;
pub mod tally;
