//! A rehearsal is a cluster that was restored beside its living original. It has the original's
//! Secrets and addresses, so all of its outlets are closed until the user opens them.
//!
//! An annotation of `kube-system` lists the open ones. The restore writes it before any store opens
//! the state, and nodes get it with the settings.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Value, json};

use crate::api_enum::api_enum;
use crate::names::ANNOTATION_REHEARSAL;

/// Stands for all outlets, also those of later versions.
pub const ALL_OUTLETS: &str = "all";

api_enum! {
    /// A way in which a cluster acts on the world.
    Outlet {
        Heartbeat = "heartbeat",
        Notifications = "notifications",
        Git = "git",
        Acme = "acme",
        CronJobs = "cronjobs",
        LoadBalancers = "load-balancers",
        Network = "network",
        Storage = "storage",
    }
}

impl Outlet {
    pub const ALL: [Self; 8] = [
        Self::Heartbeat,
        Self::Notifications,
        Self::Git,
        Self::Acme,
        Self::CronJobs,
        Self::LoadBalancers,
        Self::Network,
        Self::Storage,
    ];

    /// What happens once the outlet is open.
    #[must_use]
    pub const fn effect(self) -> &'static str {
        match self {
            Self::Heartbeat => "heartbeats are sent, and hide the original's death",
            Self::Notifications => "problems are sent to the original's channels",
            Self::Git => "stacks fetch and deploy the branches that they follow",
            Self::Acme => "certificates are ordered and renewed",
            Self::CronJobs => "CronJobs start, at once if they have missed a run",
            Self::LoadBalancers => "nodes announce the addresses of the original's pool",
            Self::Network => "pods, containers and the proxy connect to other servers",
            Self::Storage => "CSI drivers run, and pods mount NFS and CSI volumes",
        }
    }

    /// Whether a cluster with these annotations of `kube-system` must not use the outlet.
    #[must_use]
    pub fn is_closed(self, settings: Option<&BTreeMap<String, String>>) -> bool {
        Rehearsal::of(settings).is_some_and(|rehearsal| !rehearsal.allows(self))
    }

    /// Says why something waits for the outlet.
    #[must_use]
    pub fn refusal(self) -> String {
        format!("this cluster is a rehearsal; see `pontoon backup rehearsal allow {self}`")
    }
}

/// What a rehearsal may do. It displays as its annotation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rehearsal {
    allowed: Vec<String>,
}

impl Rehearsal {
    /// `None` if the cluster with these annotations of `kube-system` is no rehearsal.
    #[must_use]
    pub fn of(settings: Option<&BTreeMap<String, String>>) -> Option<Self> {
        settings?.get(ANNOTATION_REHEARSAL).map(|text| Self::parse(text))
    }

    /// Reads the annotation. An unknown name opens nothing.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        Self::default().allowing(text.split(',').map(str::trim).filter(|name| !name.is_empty()))
    }

    /// Also opens the outlets with these names.
    #[must_use]
    pub fn allowing(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.allowed.extend(names.into_iter().map(Into::into));
        self.allowed.sort();
        self.allowed.dedup();
        self
    }

    #[must_use]
    pub fn allows(&self, outlet: Outlet) -> bool {
        self.allowed.iter().any(|name| name == ALL_OUTLETS || name == outlet.as_str())
    }

    #[must_use]
    pub fn closed(&self) -> Vec<Outlet> {
        Outlet::ALL.into_iter().filter(|outlet| !self.allows(*outlet)).collect()
    }

    /// One line for people.
    #[must_use]
    pub fn summary(&self) -> String {
        let closed = Vec::from_iter(self.closed().into_iter().map(Outlet::as_str));
        if closed.is_empty() {
            return "everything is allowed, so it acts as the original does".to_owned();
        }
        format!("not allowed: {}", closed.join(", "))
    }

    /// The field `rehearsal` in the output of commands.
    #[must_use]
    pub fn describe(&self) -> Value {
        let (allowed, closed): (Vec<_>, Vec<_>) =
            Outlet::ALL.into_iter().partition(|outlet| self.allows(*outlet));
        json!({"allowed": allowed, "closed": closed, "summary": self.summary()})
    }
}

impl fmt::Display for Rehearsal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.allowed.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rehearsal_has_closed_outlets() {
        for (annotation, is_closed) in [
            (None, false),
            (Some(""), true),
            (Some("acme,gits"), true),
            (Some("acme, git"), false),
            (Some("all"), false),
        ] {
            let entry = annotation.map(|text| (ANNOTATION_REHEARSAL.to_owned(), text.to_owned()));
            let settings = BTreeMap::from_iter(entry);
            assert_eq!(Outlet::Git.is_closed(Some(&settings)), is_closed, "{annotation:?}");
        }
    }

    #[test]
    fn the_outlets_of_later_versions_stay_open() {
        let rehearsal = Rehearsal::parse("later,git").allowing(["git", "acme"]);
        assert_eq!(rehearsal.to_string(), "acme,git,later");
    }
}
