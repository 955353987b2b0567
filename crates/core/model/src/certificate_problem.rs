//! Why a Secret that the leader manages has no certificate from the CA, or no new one.

use std::collections::BTreeMap;

use crate::api_enum::api_enum;
use crate::names::{ANNOTATION_CERTIFICATE_PROBLEM, ANNOTATION_CERTIFICATE_PROBLEM_KIND};

api_enum! {
    /// What programs need to know of a [`CertificateProblem`].
    CertificateProblemKind {
        /// No CA is meant to be asked: ACME is off, or the names are private.
        NotRequested = "NotRequested",
        /// The order waits until the namespace or the cluster may place another.
        AwaitsBudget = "AwaitsBudget",
        AwaitsCertManager = "AwaitsCertManager",
        /// Anything else, and all that a leader of another version has written.
        NotIssued = "NotIssued",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateProblem {
    pub kind: CertificateProblemKind,
    pub text: String,
}

impl CertificateProblem {
    /// The problem in the annotations of a Secret.
    #[must_use]
    pub fn read(annotations: &BTreeMap<String, String>) -> Option<Self> {
        let text = annotations.get(ANNOTATION_CERTIFICATE_PROBLEM)?.clone();
        let kind = annotations.get(ANNOTATION_CERTIFICATE_PROBLEM_KIND);
        let kind = kind.and_then(|name| CertificateProblemKind::from_name(name));
        Some(Self { kind: kind.unwrap_or(CertificateProblemKind::NotIssued), text })
    }

    /// The annotations of a Secret with this problem, or without any. `None` removes an annotation.
    #[must_use]
    pub fn annotations(problem: Option<&Self>) -> BTreeMap<&'static str, Option<&str>> {
        BTreeMap::from([
            (ANNOTATION_CERTIFICATE_PROBLEM, problem.map(|problem| problem.text.as_str())),
            (ANNOTATION_CERTIFICATE_PROBLEM_KIND, problem.map(|problem| problem.kind.as_str())),
        ])
    }
}
