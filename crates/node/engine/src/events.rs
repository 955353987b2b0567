//! The events of this node's containers, for `docker events`. Requests record what they do, and the
//! rest follows from the agent's reports.

mod host_events;
mod requests;
mod run_events;
mod stopping;

pub(crate) use host_events::ContainerEvents;
pub use host_events::without_tag;
pub use requests::{record_event, record_volume_event};
pub(crate) use stopping::StoppingContainers;
