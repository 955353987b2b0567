//! What managers do with the API objects: the watch cache, nodes' reports, events, usage and the
//! keys of Secrets on each of them; controllers, scheduling and the detection of dead nodes on the
//! leader.

mod event_quota;
pub mod events;
pub mod leader;
pub mod node_removal;
pub mod object_state;
pub mod path_survey;
pub mod quotas;
pub mod report;
pub mod secrets_encryption;
pub mod secrets_keys;
pub mod usage;
pub mod view;
