//! [`Caller`]: who writes, and which admission applies to those writes.

use std::sync::{Arc, LazyLock};

use pontoon_rbac::{Identity, MASTERS};

use crate::admission::client::ClientRequest;
use crate::admission::plugin::AdmissionPlugin;
use crate::history::DescribeDeployment;

/// Who writes, unless the caller names somebody else.
static API_SERVER: LazyLock<Identity> =
    LazyLock::new(|| Identity::new("system:apiserver", [MASTERS.to_owned()]));

/// What admission knows about a writer.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    /// In the order in which they are called.
    pub(crate) plugins: Arc<[Arc<dyn AdmissionPlugin>]>,
    /// `None` is the API server itself.
    pub(crate) user: Option<Arc<Identity>>,
    /// `None` if the cluster itself writes.
    pub(crate) client: Option<Arc<ClientRequest>>,
    /// Whether the caller neither sees nor writes [`pontoon_model::bookkeeping`].
    pub(crate) hides_bookkeeping: bool,
    /// Set only for the job that runs deployments, so that nobody else can forge their entries.
    pub(crate) describe_deployment: Option<DescribeDeployment>,
}

impl Caller {
    pub(crate) fn user(&self) -> &Identity {
        self.user.as_deref().unwrap_or(&API_SERVER)
    }

    pub(crate) fn client(&self) -> Option<&ClientRequest> {
        self.client.as_deref()
    }

    pub(crate) fn plugins(&self) -> impl Iterator<Item = &dyn AdmissionPlugin> {
        self.plugins.iter().map(|plugin| -> &dyn AdmissionPlugin { plugin.as_ref() })
    }
}
