//! The result of a diagnosis.

use pontoon_model::resource::Resource;
use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::sight::Sight;

/// The worst is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Failing,
    Warning,
    Pending,
    Unknown,
    Fine,
}

/// What a user should look at next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Show {
    /// Why each node rejects the pod.
    Fit,
    Log,
    Image,
    Events,
    /// Where the pods of a lost node went.
    Moved,
    Pods,
    Yaml,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    pub show: Show,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// Whether the log is that of the container's previous run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
}

/// Something that is not fine, or a note on something that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    #[serde(skip)]
    pub state: State,
    pub cause: Cause,
    /// What to add to a status that looks fine by itself, as in `1/1 ready, updating`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remark: Option<&'static str>,
    pub evidence: Evidence,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<i64>,
    /// Whether it will not pass by itself.
    #[serde(skip)]
    pub is_problem: bool,
    /// The other resources that it was read from.
    #[serde(skip)]
    pub needs: Sight,
}

impl Finding {
    pub fn new(state: State, show: Show, cause: Cause) -> Self {
        Self {
            state,
            cause,
            remark: None,
            evidence: Evidence { show, pod: None, container: None, previous: false },
            since: None,
            is_problem: state <= State::Warning,
            needs: Sight::NONE,
        }
    }

    pub fn since(self, since: Option<i64>) -> Self {
        Self { since, ..self }
    }

    pub(crate) fn remark(self, remark: &'static str) -> Self {
        Self { remark: Some(remark), ..self }
    }

    pub(crate) fn problem_if(self, is_problem: bool) -> Self {
        Self { is_problem, ..self }
    }

    pub(crate) fn read_from(self, resource: &Resource) -> Self {
        Self { needs: self.needs | Sight::of(resource), ..self }
    }
}
