//! The causes of the hosts of Ingresses.

use jiff::Timestamp;
use pontoon_model::ingress_problem::ProblemKind;

use super::RoutesCause;
use crate::words::{because, sentence};

/// A `problem` is the leader's reason for getting no certificate from the CA, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum HostCause {
    /// No node is meant to serve the Ingress.
    Unserved,
    /// A line that the ingress controller has written into the Ingress.
    Written(ProblemKind, String),
    /// `backend` is `SERVICE:PORT`.
    NoEndpoint {
        backend: String,
        mistake: Option<BackendMistake>,
    },
    /// `closed` says why the proxy itself refuses a route on the host.
    ServerErrors {
        percent: u8,
        closed: Option<String>,
    },
    /// Server errors, which the bad paths of this node explain, or else those of the cluster.
    CutOff {
        percent: u8,
        node: Option<String>,
    },
    /// Some routes keep returning server errors, and used to work.
    FailingRoutes(Box<RoutesCause>),
    NoCertificate {
        secret: String,
    },
    Expired {
        end: Timestamp,
        problem: String,
    },
    Expires {
        end: Timestamp,
        problem: String,
    },
    /// The certificate is self-signed because no CA was meant to be asked.
    SelfSigned {
        problem: String,
    },
    NotIssued {
        problem: String,
    },
}

/// Why a Service can get no endpoint, however well its pods run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendMistake {
    NoMatchingPod { selector: String },
    UnknownTargetPort { name: String },
}

impl HostCause {
    pub fn sentence(&self) -> String {
        match self {
            Self::Unserved => {
                "The built-in proxy doesn't serve this Ingress. Check its ingress class, and that \
                 the `ingress` setting is true"
                    .to_owned()
            }
            Self::Written(_, line) => sentence(line),
            Self::NoEndpoint { backend, mistake } => {
                let why = mistake.as_ref().map(BackendMistake::clause).unwrap_or_default();
                format!("{backend} has no ready endpoint{}", because(&why))
            }
            Self::ServerErrors { percent, closed } => {
                let why = match closed {
                    Some(closed) => format!("on this host, {closed}"),
                    None => {
                        "check the app's logs, and make sure the app listens on the route's port"
                            .into()
                    }
                };
                format!("{percent}% of the requests get a server error (5xx): {why}")
            }
            Self::CutOff { percent, .. } => format!(
                "{percent}% of the requests get a server error (5xx): some proxies cannot reach \
                 the pods because of a network partition"
            ),
            Self::FailingRoutes(cause) => cause.sentence(),
            Self::NoCertificate { secret } => format!("The Secret {secret} has no certificate yet"),
            Self::Expired { end, problem } => {
                format!("The certificate expired on {}{}", end.strftime("%F"), because(problem))
            }
            Self::Expires { end, problem } => {
                format!("The certificate expires on {}{}", end.strftime("%F"), because(problem))
            }
            Self::SelfSigned { problem } => {
                format!("The certificate is self-signed{}", because(problem))
            }
            Self::NotIssued { problem } => {
                format!("The CA has not issued a certificate{}", because(problem))
            }
        }
    }
}

impl BackendMistake {
    fn clause(&self) -> String {
        match self {
            Self::NoMatchingPod { selector } => format!("its selector {selector} matches no pod"),
            Self::UnknownTargetPort { name } => {
                format!("its targetPort {name} doesn't match a named port on any pod")
            }
        }
    }
}
