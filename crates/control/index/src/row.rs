//! A row of a list, with what is wrong with its object, and what of it a user may see.

use std::borrow::Cow;
use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_diagnosis::words::{cut, text};
use pontoon_diagnosis::{Finding, Sight, State};
use pontoon_model::names::ANNOTATION_DOCKER_NAME;
use pontoon_model::object::Meta;
use serde::{Deserialize, Serialize, Serializer};

use crate::fields::Fields;
use crate::problem_rows::subject;

/// The lists of `types.js`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum List {
    Apps,
    Nodes,
    Hosts,
    Services,
    Volumes,
    Pods,
    Networks,
    Configs,
    Stacks,
    Changes,
    Moves,
    Problems,
    Search,
    Zones,
    Fit,
    Kinds,
    Custom,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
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
    /// A few words for the first finding, if that is a problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<&'static str>,
    /// If the first finding is a problem: the name that silences it, in the row's namespace.
    #[serde(rename = "silenceAs", skip_serializing_if = "Option::is_none")]
    pub silence_as: Option<String>,
    /// Whether the cluster has made the object for its own use.
    #[serde(skip)]
    pub is_internal: bool,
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
    /// The sentence of the first finding, for sorting.
    #[serde(skip)]
    pub cause: Box<str>,
    /// Its texts in lower case, for filters.
    #[serde(skip)]
    pub text: Box<str>,
}

fn first<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    findings.first().serialize(serializer)
}

/// How the ids of an object's rows begin. A comma sorts before all characters of names, so that ids
/// are in the order of namespaces and names.
pub fn id_of(key: &Key) -> String {
    format!("{},{},{},", key.namespace(), key.name, key.resource.kind)
}

/// The name that Docker's clients know an object by, if that is not its own. A task has that of its
/// service.
pub fn docker_title(meta: &Meta) -> Option<String> {
    meta.annotations.get(ANNOTATION_DOCKER_NAME).map(|name| cut(name))
}

impl Row {
    /// A row that is fine so far. [`Row::finish`] completes it.
    pub fn new(list: List, key: &Key, status: &str, fields: Fields) -> Self {
        Self {
            id: id_of(key).into(),
            kind: key.resource.kind.into(),
            namespace: key.namespace().to_owned(),
            name: key.name.clone(),
            title: None,
            state: State::Fine,
            status: cut(status),
            verdict: None,
            silence_as: None,
            is_internal: false,
            findings: Vec::new(),
            created: None,
            fields,
            list,
            needs: Sight::of(key.resource),
            uses: Sight::NONE,
            cause: Box::default(),
            text: Box::default(),
        }
    }

    /// For one of several rows of an object.
    pub fn part(self, part: &str) -> Self {
        Self { id: format!("{}{part}", self.id).into(), ..self }
    }

    pub fn titled(self, title: Option<String>) -> Self {
        Self { title, ..self }
    }

    pub fn internal_if(self, is_internal: bool) -> Self {
        Self { is_internal, ..self }
    }

    pub fn created(self, meta: &Meta) -> Self {
        Self { created: meta.creation_timestamp.map(jiff::Timestamp::as_second), ..self }
    }

    /// Sets the findings, and all that follows from the rest.
    pub fn finish(mut self, mut findings: Vec<Finding>) -> Arc<Self> {
        findings.sort_by_key(|finding| finding.state);
        self.state = findings.first().map_or(State::Fine, |finding| finding.state);
        self.verdict =
            findings.first().filter(|it| it.is_problem).and_then(|it| it.cause.verdict());
        let uses = findings.iter().fold(self.fields.uses(), |all, finding| all | finding.needs);
        let cause = findings.first().map(|finding| finding.cause.sentence()).unwrap_or_default();
        let mut texts = vec![text(&self.title), &*self.kind, self.status.as_str(), cause.as_str()];
        texts.extend(self.fields.texts().into_iter().chain(self.verdict));
        let text = format!("{}/{} {}", self.namespace, self.name, texts.join(" ")).to_lowercase();
        (self.uses, self.text, self.findings) = (uses, text.into(), findings);
        self.cause = cause.into();
        self.silence_as = self.alert_subject();
        Arc::new(self)
    }

    /// Channels get alerts about an app instead of its pods, and none about custom objects.
    fn alert_subject(&self) -> Option<String> {
        match (&self.fields, self.list) {
            _ if !self.is_problem() => None,
            (Fields::Pod(pod), _) => Some(pod.app.1.as_ref().unwrap_or(&pod.app.0.name).clone()),
            (_, List::Custom | List::Kinds | List::Fit | List::Zones | List::Networks) => None,
            _ => Some(subject(self).title),
        }
    }

    pub fn is_problem(&self) -> bool {
        self.findings.first().is_some_and(|finding| finding.is_problem)
    }
}

/// The row without what was read from objects that the user may not list.
pub fn seen(row: &Arc<Row>, sight: Sight) -> Option<Cow<'_, Arc<Row>>> {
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
