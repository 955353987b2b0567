//! The pods of this node: the state of each (`state`), the next actions (`plan`), the API status
//! (`status`), and the worker that executes the actions (`worker`). The first three are pure. A
//! worker gets the desired state as `update`, and saves the actual state as `record` for the next
//! daemon. A new pod has to pass `admission`. The other modules read single parts of a pod's spec.

pub(crate) mod admission;
pub(crate) mod compose;
pub(crate) mod kept_files;
pub(crate) mod plan;
pub(crate) mod pull_secrets;
pub(crate) mod qos;
pub(crate) mod record;
mod rehearsal;
pub(crate) mod restart;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod sysctls;
pub(crate) mod unhealthy;
pub(crate) mod update;
pub(crate) mod worker;
