//! A row of a list, with what is wrong with its object, and what of it a user may see.

use std::borrow::Cow;
use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_model::names::ANNOTATION_DOCKER_NAME;
use pontoon_model::object::Meta;
use pontoon_model::resource::Resource;
use serde::{Deserialize, Serialize, Serializer};

use super::fields::Fields;
use super::sight::Sight;
use super::words::{cut, text};

/// The lists of `types.js`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum List {
    Apps,
    Nodes,
    Hosts,
    Services,
    Volumes,
    Pods,
    Networks,
    Configs,
    Changes,
    Problems,
    Search,
    Zones,
    Fit,
    Kinds,
    Custom,
}

/// The worst is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Failing,
    Warning,
    Pending,
    Unknown,
    Fine,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Show {
    Fit,
    Log,
    Image,
    Events,
    Moved,
    Pods,
    Yaml,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Evidence {
    pub show: Show,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
}

/// Something that is not fine, or a note on something that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    #[serde(skip)]
    pub state: State,
    pub cause: String,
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
    pub(super) fn new(state: State, show: Show, cause: impl AsRef<str>) -> Self {
        Self {
            state,
            cause: cut(cause.as_ref()),
            remark: None,
            evidence: Evidence { show, pod: None, container: None, previous: false },
            since: None,
            is_problem: state <= State::Warning,
            needs: Sight::NONE,
        }
    }

    pub(super) fn since(self, since: Option<i64>) -> Self {
        Self { since, ..self }
    }

    pub(super) fn remark(self, remark: &'static str) -> Self {
        Self { remark: Some(remark), ..self }
    }

    pub(super) fn problem_if(self, is_problem: bool) -> Self {
        Self { is_problem, ..self }
    }

    pub(super) fn read_from(self, resource: &Resource) -> Self {
        Self { needs: self.needs | Sight::of(resource), ..self }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Row {
    /// Begins with [`id_of`] its object.
    pub id: Arc<str>,
    /// That of a custom object has its group.
    pub kind: Cow<'static, str>,
    pub namespace: String,
    pub name: String,
    /// What its users call it, if its name was generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// That of the first finding.
    pub state: State,
    pub status: String,
    /// A user gets the first that their permissions allow.
    #[serde(flatten, serialize_with = "first")]
    pub findings: Vec<Finding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<i64>,
    #[serde(flatten)]
    pub fields: Fields,
    #[serde(skip)]
    pub list: List,
    /// What a user must be allowed to list to see the row at all, and to see all of it.
    #[serde(skip)]
    pub needs: Sight,
    #[serde(skip)]
    uses: Sight,
    /// Its texts in lower case, for filters.
    #[serde(skip)]
    pub text: Box<str>,
}

fn first<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    findings.first().serialize(serializer)
}

/// How the ids of an object's rows begin. A comma sorts before all characters of names, so that ids
/// are in the order of namespaces and names.
pub(super) fn id_of(key: &Key) -> String {
    format!("{},{},{},", key.namespace(), key.name, key.resource.kind)
}

/// The name that Docker's clients know an object by, if that is not its own. A task has that of its
/// service.
pub(super) fn docker_title(meta: &Meta) -> Option<String> {
    meta.annotations.get(ANNOTATION_DOCKER_NAME).map(|name| cut(name))
}

impl Row {
    /// A row that is fine so far. [`Row::finish`] completes it.
    pub(super) fn new(list: List, key: &Key, status: &str, fields: Fields) -> Self {
        Self {
            id: id_of(key).into(),
            kind: key.resource.kind.into(),
            namespace: key.namespace().to_owned(),
            name: key.name.clone(),
            title: None,
            state: State::Fine,
            status: cut(status),
            findings: Vec::new(),
            created: None,
            fields,
            list,
            needs: Sight::of(key.resource),
            uses: Sight::NONE,
            text: Box::default(),
        }
    }

    /// For one of several rows of an object.
    pub(super) fn part(self, part: &str) -> Self {
        Self { id: format!("{}{part}", self.id).into(), ..self }
    }

    pub(super) fn titled(self, title: Option<String>) -> Self {
        Self { title, ..self }
    }

    pub(super) fn created(self, meta: &Meta) -> Self {
        Self { created: meta.creation_timestamp.map(jiff::Timestamp::as_second), ..self }
    }

    /// Sets the findings, and all that follows from the rest.
    pub(super) fn finish(mut self, mut findings: Vec<Finding>) -> Arc<Self> {
        findings.sort_by_key(|finding| finding.state);
        self.state = findings.first().map_or(State::Fine, |finding| finding.state);
        let uses = findings.iter().fold(self.fields.uses(), |all, finding| all | finding.needs);
        let cause = findings.first().map_or("", |finding| finding.cause.as_str());
        let mut texts = vec![text(&self.title), &*self.kind, self.status.as_str(), cause];
        texts.extend(self.fields.texts());
        let text = format!("{}/{} {}", self.namespace, self.name, texts.join(" ")).to_lowercase();
        (self.uses, self.text, self.findings) = (uses, text.into(), findings);
        Arc::new(self)
    }

    pub(super) fn is_problem(&self) -> bool {
        self.findings.first().is_some_and(|finding| finding.is_problem)
    }
}

/// The row without what was read from objects that the user may not list.
pub(super) fn seen(row: &Arc<Row>, sight: Sight) -> Option<Cow<'_, Arc<Row>>> {
    if !sight.covers(row.needs) {
        return None;
    }
    if sight.covers(row.uses) {
        return Some(Cow::Borrowed(row));
    }
    let mut row = Row::clone(row);
    let mut findings = std::mem::take(&mut row.findings);
    findings.retain(|finding| sight.covers(finding.needs));
    row.fields.hide(sight);
    Some(Cow::Owned(row.finish(findings)))
}
