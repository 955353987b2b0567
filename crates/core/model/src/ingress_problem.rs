//! What is wrong with an Ingress, as its controller stores it: a sentence a line in one annotation,
//! for people, and the kinds of these lines in another, for programs.

use std::collections::BTreeMap;

use crate::api_enum::api_enum;
use crate::names::{ANNOTATION_INGRESS_PROBLEM_KINDS, ANNOTATION_INGRESS_PROBLEMS};
use crate::problem_kinds;

/// The annotations that hold the problems.
pub const ANNOTATIONS: [&str; 2] = [ANNOTATION_INGRESS_PROBLEMS, ANNOTATION_INGRESS_PROBLEM_KINDS];

api_enum! {
    /// What kind of problem an Ingress has.
    ProblemKind {
        /// All routes answer 503.
        AllRoutesClosed = "AllRoutesClosed",
        RouteClosed = "RouteClosed",
        HostConflict = "HostConflict",
        PathConflict = "PathConflict",
        BackendNotFound = "BackendNotFound",
        InvalidCertificate = "InvalidCertificate",
        /// One node's proxy does not serve. Other nodes may.
        NodeUnavailable = "NodeUnavailable",
        NoNode = "NoNode",
        InvalidAnnotation = "InvalidAnnotation",
        /// A leader of another version has written the problem.
        Unknown = "Unknown",
    }
}

impl ProblemKind {
    /// A problem of this kind.
    pub fn with(self, text: impl Into<String>) -> Problem {
        Problem { kind: self, text: text.into() }
    }

    /// The reason of the problem's event.
    #[must_use]
    pub fn event_reason(self) -> &'static str {
        match self {
            Self::AllRoutesClosed => Self::RouteClosed.as_str(),
            Self::NodeUnavailable | Self::NoNode => "ProxyUnavailable",
            _ => self.as_str(),
        }
    }

    #[must_use]
    pub fn closes_a_route(self) -> bool {
        matches!(self, Self::AllRoutesClosed | Self::RouteClosed)
    }
}

/// One problem. `T` is `&str` for one that is read from an Ingress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem<T = String> {
    pub kind: ProblemKind,
    pub text: T,
}

impl Problem {
    #[must_use]
    pub fn borrowed(&self) -> Problem<&str> {
        Problem { kind: self.kind, text: &self.text }
    }
}

/// The problems in the annotations of an Ingress.
#[must_use]
pub fn read(annotations: &BTreeMap<String, String>) -> Vec<Problem<&str>> {
    let [lines, kinds] = ANNOTATIONS.map(|name| annotations.get(name).map_or("", String::as_str));
    let mut kinds = problem_kinds::read(kinds, lines);

    let problem = |text| {
        let kind = kinds.next().and_then(ProblemKind::from_name).unwrap_or(ProblemKind::Unknown);
        Problem { kind, text }
    };
    lines.lines().map(problem).collect()
}

/// The annotations for these problems, each of which is one line. `None` removes an annotation.
#[must_use]
pub fn annotations(problems: &[Problem]) -> BTreeMap<&'static str, Option<String>> {
    let lines = Vec::from_iter(problems.iter().map(|problem| problem.text.as_str())).join("\n");
    let kinds = problem_kinds::write(problems.iter().map(|problem| problem.kind.as_str()), &lines);

    let values = [lines, kinds].map(|value| (!problems.is_empty()).then_some(value));
    ANNOTATIONS.into_iter().zip(values).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(problems: &[Problem]) -> BTreeMap<String, String> {
        let set = annotations(problems).into_iter();
        set.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }

    #[test]
    fn a_kind_does_not_depend_on_the_text() {
        let problems = [
            ProblemKind::NoNode.with("the routes are closed"),
            ProblemKind::RouteClosed.with("a, b"),
        ];
        assert_eq!(read(&stored(&problems)), problems.each_ref().map(Problem::borrowed));
        assert!(stored(&[]).is_empty() && read(&BTreeMap::new()).is_empty());
    }

    #[test]
    fn the_lines_of_an_older_leader_have_no_kind() {
        let unknown = Problem { kind: ProblemKind::Unknown, text: "newer" };
        for mut annotations in [stored(&[]), stored(&[ProblemKind::NoNode.with("former")])] {
            annotations.insert(ANNOTATION_INGRESS_PROBLEMS.to_owned(), "newer".to_owned());
            assert_eq!(read(&annotations), std::slice::from_ref(&unknown));
        }
    }
}
