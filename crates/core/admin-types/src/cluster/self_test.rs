//! The result of a node's self-test.

use serde::{Deserialize, Serialize};

/// `POST self-test`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SelfTest {
    /// Whether a pod runs as a user other than root.
    pub pod: Check,
    /// Whether a build step runs, and the firewall lets it download.
    pub build: Check,
    /// Whether the node's DNS server answers the pod.
    pub cluster_dns: Check,
    /// Whether the name servers that it forwards to resolve a public name.
    pub outside_dns: Check,
}

impl SelfTest {
    /// The checks, with the names that commands show.
    #[must_use]
    pub fn checks(&self) -> [(&'static str, &Check); 4] {
        [
            ("pod", &self.pod),
            ("build", &self.build),
            ("cluster DNS", &self.cluster_dns),
            ("outside DNS", &self.outside_dns),
        ]
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    pub result: CheckResult,
    /// What happened and, after a failure, what to do.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    Ok,
    Failed,
    #[default]
    #[serde(other)]
    Skipped,
}

impl Check {
    pub fn ok(detail: impl Into<String>) -> Self {
        Self { result: CheckResult::Ok, detail: detail.into() }
    }

    pub fn failed(detail: impl Into<String>) -> Self {
        Self { result: CheckResult::Failed, detail: detail.into() }
    }

    pub fn skipped(detail: impl Into<String>) -> Self {
        Self { result: CheckResult::Skipped, detail: detail.into() }
    }

    /// Why the check has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        (self.result == CheckResult::Failed).then_some(self.detail.as_str())
    }
}
