//! The node itself: its facts (`facts`) and its status (`status`).

pub(crate) mod facts;
pub(crate) mod images;
pub(crate) mod status;
