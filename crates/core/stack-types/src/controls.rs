//! What `scale`, `restart` and `maintenance` change in a stack, on top of its files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AttachedDatabase, StackDatabase, is_default};

/// Asks for an [`Adjustment`], as JSON, in a write of a stack. It is never stored.
pub const ANNOTATION_ADJUST: &str = "pontoon.io/adjust";

/// A change to the running version that needs no build, pre-deploy command or job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Adjustment {
    /// The replicas by service. An empty name means the stack's only service.
    Scale(BTreeMap<String, u32>),
    /// A scale that also sets limits.
    Resize(Resize),
    /// An empty set means all services.
    Restart(BTreeSet<String>),
    Maintenance(bool),
    /// The `db` command that has changed the stack's databases. Only a manager can ask for this.
    Database(String),
}

/// New resource limits for services, and perhaps new replica counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resize {
    /// An empty name means the stack's only service.
    pub services: BTreeSet<String>,
    pub limits: LimitOptions,
    /// The replicas of those among the services that are also scaled.
    #[serde(skip_serializing_if = "is_default")]
    pub counts: BTreeMap<String, u32>,
}

/// `--memory` and `--cpus`, as the user typed them. Only managers parse them. `0` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LimitOptions {
    #[serde(skip_serializing_if = "is_default")]
    pub memory: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub cpus: Option<String>,
}

impl LimitOptions {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.memory.is_none() && self.cpus.is_none()
    }
}

impl Adjustment {
    /// The replica counts that it sets. `None` unless `pontoon scale` has asked for it.
    #[must_use]
    pub fn counts(&self) -> Option<&BTreeMap<String, u32>> {
        match self {
            Self::Scale(counts) | Self::Resize(Resize { counts, .. }) => Some(counts),
            Self::Restart(_) | Self::Maintenance(_) | Self::Database(_) => None,
        }
    }

    /// Whether `pontoon scale` has asked for it.
    #[must_use]
    pub fn is_scale(&self) -> bool {
        self.counts().is_some()
    }

    /// Whether it starts or stops replicas of a service.
    #[must_use]
    pub fn affects(&self, service: &str) -> bool {
        self.names(service) || matches!(self, Self::Restart(services) if services.is_empty())
    }

    /// Whether the user chose this service.
    #[must_use]
    pub fn names(&self, service: &str) -> bool {
        match self {
            Self::Scale(counts) => counts.contains_key(service),
            Self::Restart(services) | Self::Resize(Resize { services, .. }) => {
                services.contains(service)
            }
            Self::Maintenance(_) | Self::Database(_) => false,
        }
    }
}

/// Shows the command that asks for it.
impl fmt::Display for Adjustment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scale(counts) => {
                f.write_str("scale")?;
                counts.iter().try_for_each(|(service, count)| write!(f, " {service}={count}"))
            }
            Self::Resize(Resize { services, limits, counts }) => {
                f.write_str("scale")?;
                for service in services {
                    write!(f, " {service}")?;
                    counts.get(service).map_or(Ok(()), |count| write!(f, "={count}"))?;
                }
                limits.memory.iter().try_for_each(|size| write!(f, " --memory {size}"))?;
                limits.cpus.iter().try_for_each(|cpus| write!(f, " --cpus {cpus}"))
            }
            Self::Restart(services) => {
                f.write_str("restart")?;
                services.iter().try_for_each(|service| write!(f, " {service}"))
            }
            Self::Maintenance(true) => f.write_str("maintenance on"),
            Self::Maintenance(false) => f.write_str("maintenance off"),
            Self::Database(command) => write!(f, "db {command}"),
        }
    }
}

/// The result of a stack's adjustments so far. Only managers set it, so it survives deploys and
/// rollbacks from any client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackControls {
    #[serde(skip_serializing_if = "is_default")]
    pub scale: BTreeMap<String, ServiceScale>,
    /// By service.
    #[serde(skip_serializing_if = "is_default")]
    pub limits: BTreeMap<String, ServiceLimits>,
    /// How often each service was restarted.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: BTreeMap<String, u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub maintenance: bool,
    /// By service.
    #[serde(skip_serializing_if = "is_default")]
    pub databases: BTreeMap<String, StackDatabase>,
    /// By the environment variable that has the URL.
    #[serde(skip_serializing_if = "is_default")]
    pub attached: BTreeMap<String, AttachedDatabase>,
    /// The variables that a rollback has set to keep a database password which was in a file. They
    /// are removed when new files are deployed.
    #[serde(skip_serializing_if = "is_default")]
    pub kept_variables: BTreeSet<String>,
    /// Whether a domain has taken the place of the port that Pontoon picked for an app. An app that
    /// an earlier release has given both keeps both.
    #[serde(skip_serializing_if = "is_default")]
    pub closes_picked_port: bool,
    /// The databases in the stack's files that a failed first deploy has left running. If there are
    /// any, the version runs only databases, so that `db` commands don't start the app. The next
    /// deploy doesn't inherit this.
    #[serde(skip_serializing_if = "is_default")]
    pub databases_without_app: BTreeSet<String>,
    /// Set if this is the only difference from the previous version.
    #[serde(flatten, with = "crate::previous_release::adjustment")]
    pub adjustment: Option<Adjustment>,
}

impl StackControls {
    /// Whether the version has an app, but runs only [its databases](Self::databases_without_app).
    #[must_use]
    pub fn leaves_out_app(&self) -> bool {
        !self.databases_without_app.is_empty()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceScale {
    pub replicas: u32,
    /// The count in the stack's files. When that changes, the scale ends.
    pub declared: u64,
}

/// The resource limits that `pontoon scale` has given to each replica of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceLimits {
    #[serde(skip_serializing_if = "is_default")]
    pub memory_bytes: Option<ScaledLimit>,
    /// In billionths of a CPU.
    #[serde(skip_serializing_if = "is_default")]
    pub nano_cpus: Option<ScaledLimit>,
}

/// As in Docker, 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScaledLimit {
    pub value: i64,
    /// The limit in the stack's files. When that changes, it applies again.
    pub declared: i64,
}
