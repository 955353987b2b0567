//! The annotation by which a CRD in one of Kubernetes' groups says who has approved it.

use crate::causes::Shown;

pub(crate) const ANNOTATION: &str = "api-approved.kubernetes.io";
const POLICY: &str = "https://github.com/kubernetes/enhancements/pull/1111";

/// What the annotation says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Approval {
    Missing,
    Invalid,
    Unapproved,
    Approved,
}

impl Approval {
    /// `None` if the group needs no approval.
    pub(crate) fn of(group: &str, annotation: &str) -> Option<Self> {
        let is_in = |domain: &str| {
            group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let has_host = annotation.split_once("://").is_some_and(|(scheme, rest)| {
            !scheme.contains('/') && !rest.is_empty() && !rest.starts_with('/')
        });
        match annotation {
            _ if !is_in("k8s.io") && !is_in("kubernetes.io") => None,
            "" => Some(Self::Missing),
            _ if annotation.starts_with("unapproved") => Some(Self::Unapproved),
            _ if has_host && pontoon_cel::format::is_uri(annotation) => Some(Self::Approved),
            _ => Some(Self::Invalid),
        }
    }

    /// The reason of the condition.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Missing => "MissingAnnotation",
            Self::Invalid => "InvalidAnnotation",
            Self::Unapproved => "UnapprovedAnnotation",
            Self::Approved => "ApprovedAnnotation",
        }
    }

    pub(crate) fn message(self, annotation: &str) -> String {
        let rule = format!("protected groups must have approval annotation \"{ANNOTATION}\"");
        match self {
            Self::Missing => format!("{rule}, see {POLICY}"),
            Self::Invalid => format!(
                "{rule} with either a URL or a reason starting with \"unapproved\", see {POLICY}"
            ),
            Self::Unapproved => format!("not approved: {}", annotation.show()),
            Self::Approved => format!("approved in {annotation}"),
        }
    }
}
