//! Why a Secret that the leader manages has no certificate from the CA, or no new one.

use std::collections::BTreeMap;

use crate::api_enum::api_enum;
use crate::names::{ANNOTATION_CERTIFICATE_PROBLEM, ANNOTATION_CERTIFICATE_PROBLEM_KIND};
use crate::problem_kinds;

api_enum! {
    /// What programs need to know of a [`CertificateProblem`].
    CertificateProblemKind {
        /// No CA is meant to be asked: ACME is off, or the names are private.
        NotRequested = "NotRequested",
        /// The order waits until the namespace or the cluster may place another.
        AwaitsBudget = "AwaitsBudget",
        AwaitsCertManager = "AwaitsCertManager",
        NotIssued = "NotIssued",
        /// A leader of another version has written the problem.
        Unknown = "Unknown",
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
        let kinds = annotations.get(ANNOTATION_CERTIFICATE_PROBLEM_KIND).map_or("", String::as_str);
        let kind = problem_kinds::read(kinds, &text).find_map(CertificateProblemKind::from_name);
        Some(Self { kind: kind.unwrap_or(CertificateProblemKind::Unknown), text })
    }

    /// The annotations of a Secret with this problem, or without any. `None` removes an annotation.
    #[must_use]
    pub fn annotations(problem: Option<&Self>) -> BTreeMap<&'static str, Option<String>> {
        let kind = problem.map(|Self { kind, text }| problem_kinds::write([kind.as_str()], text));
        BTreeMap::from([
            (ANNOTATION_CERTIFICATE_PROBLEM, problem.map(|problem| problem.text.clone())),
            (ANNOTATION_CERTIFICATE_PROBLEM_KIND, kind),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_holds_only_for_its_text() {
        let kind = CertificateProblemKind::NotRequested;
        let problem = CertificateProblem { kind, text: "ACME is off".to_owned() };
        let set = CertificateProblem::annotations(Some(&problem)).into_iter();
        let mut stored =
            BTreeMap::from_iter(set.map(|(name, text)| (name.to_owned(), text.unwrap())));
        assert_eq!(CertificateProblem::read(&stored), Some(problem));

        stored.insert(ANNOTATION_CERTIFICATE_PROBLEM.to_owned(), "the CA refuses".to_owned());
        assert_eq!(
            CertificateProblem::read(&stored).unwrap().kind,
            CertificateProblemKind::Unknown
        );
    }
}
