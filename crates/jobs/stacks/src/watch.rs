//! The last layer: the leader's loops, which decide when to deploy, and look after a stack between
//! its deployments.

pub(crate) mod follow;
pub(crate) mod image_copies;
pub(crate) mod leader;
mod logins;
pub(crate) mod previews;
mod reconciler;
mod restarts;
mod retained_variables;
mod sleep;
mod strays;
mod updates;
