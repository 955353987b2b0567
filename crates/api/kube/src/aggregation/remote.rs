//! What a manager knows of the aggregated APIs.

use std::sync::Arc;

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use parking_lot::{Mutex, MutexGuard};
use pontoon_model::conditions::ConditionExt;
use serde_json::Value;
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

use crate::metrics_group;

/// The type of the condition.
pub(super) const AVAILABLE: &str = "Available";

/// All aggregated APIs at one moment.
#[derive(Default)]
pub(crate) struct Remotes {
    pub(super) served: Vec<Remote>,
    /// Those of `metrics.k8s.io` that are not available. The built-in group serves meanwhile.
    pub(super) waiting: Vec<Remote>,
}

/// An APIService that has a Service.
pub(crate) struct Remote {
    pub checked: Arc<Checked>,
    /// What its status says.
    pub is_available: bool,
    pub(super) group_priority: i32,
    pub(super) version_priority: i32,
    pub(super) revision: u64,
    /// Ends the checks when it is dropped.
    pub(super) checks: Arc<DropGuard>,
}

/// Where a group version is served.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) namespace: String,
    pub(super) service: String,
    pub(super) port: i32,
    /// `None` accepts any certificate, and an empty bundle those of the machine's roots.
    pub(super) ca_bundle: Option<Vec<u8>>,
}

/// An endpoint, and what its checks have found.
pub(crate) struct Checked {
    pub endpoint: Endpoint,
    findings: Mutex<Findings>,
    pub(super) wake: Notify,
}

#[derive(Default)]
pub(super) struct Findings {
    /// The entries for aggregated discovery, as the server has last listed them, if it ever has.
    pub(super) resources: Option<Vec<Value>>,
    /// Whether it did so in the last check.
    pub(super) is_current: bool,
    /// The URL of its OpenAPI v3 document, if it has one.
    pub(super) schema_url: Option<String>,
}

impl Remotes {
    pub(super) fn new(all: impl Iterator<Item = Remote>) -> Self {
        let (served, waiting) = all.partition(|remote| {
            remote.is_available || remote.checked.endpoint.group != metrics_group::GROUP
        });
        Self { served, waiting }
    }

    pub(crate) fn find(&self, group: &str, version: &str) -> Option<&Remote> {
        self.served.iter().find(|remote| {
            let endpoint = &remote.checked.endpoint;
            endpoint.group == group && endpoint.version == version
        })
    }

    /// The available version of a group that has the highest priority.
    pub(super) fn preferred(&self, group: &str) -> Option<&Remote> {
        let versions = self.served.iter().filter(|one| one.checked.endpoint.group == group);
        versions.filter(|one| one.is_available).max_by_key(|one| one.version_priority)
    }

    pub(crate) fn has_group(&self, group: &str) -> bool {
        self.served.iter().any(|remote| remote.checked.endpoint.group == group)
    }
}

impl Remote {
    pub(super) fn new(
        object: &APIService,
        revision: u64,
        checked: Arc<Checked>,
        checks: Arc<DropGuard>,
    ) -> Self {
        let mut conditions = object.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let spec = object.spec.as_ref();
        Self {
            checked,
            is_available: conditions.any(|found| found.is(AVAILABLE) && found.is_true()),
            group_priority: spec.map_or(0, |spec| spec.group_priority_minimum),
            version_priority: spec.map_or(0, |spec| spec.version_priority),
            revision,
            checks,
        }
    }
}

impl Endpoint {
    /// `None` for a local APIService.
    pub(super) fn of(object: &APIService) -> Option<Self> {
        let spec = object.spec.as_ref()?;
        let service = spec.service.as_ref()?;
        let ca_bundle = spec.ca_bundle.clone().map(|bundle| bundle.0).unwrap_or_default();
        Some(Self {
            group: spec.group.clone()?,
            version: spec.version.clone()?,
            namespace: service.namespace.clone()?,
            service: service.name.clone()?,
            port: service.port?,
            ca_bundle: (spec.insecure_skip_tls_verify != Some(true)).then_some(ca_bundle),
        })
    }

    /// The name of its APIService.
    pub(super) fn name(&self) -> String {
        format!("{}.{}", self.version, self.group)
    }

    /// The name that the server's certificate has.
    pub(super) fn host(&self) -> String {
        format!("{}.{}.svc", self.service, self.namespace)
    }

    /// `apis/GROUP/VERSION`.
    pub(super) fn path(&self) -> String {
        format!("apis/{}/{}", self.group, self.version)
    }
}

impl Checked {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, findings: Mutex::default(), wake: Notify::new() }
    }

    /// Brings the next check forward.
    pub(crate) fn check_soon(&self) {
        self.wake.notify_one();
    }

    pub(super) fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock()
    }
}
