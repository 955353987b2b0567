//! What a tab asks for, and its limits.

use std::collections::BTreeMap;

use pontoon_cache::Key;
use pontoon_diagnosis::State;
use pontoon_diagnosis::words::{cut, text};
use pontoon_index::custom;
use pontoon_index::fields::{Fields, Ref};
use pontoon_index::row::{List, Row};
use pontoon_model::resource::{NODES, STACKS};
use pontoon_model::status::Status;
use serde::Deserialize;

use super::zones;

pub(super) const QUERIES_MAX: usize = 16;
pub(super) const WINDOW_MAX: usize = 500;
const BODY_BYTES_MAX: usize = 64 << 10;
pub(super) const FILTER_BYTES_MAX: usize = 256;
const WORDS_MAX: usize = 16;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Query {
    pub list: List,
    pub namespace: Option<String>,
    filter: Option<String>,
    pub state: Option<State>,
    pub sort: Option<String>,
    #[serde(default)]
    pub descending: bool,
    #[serde(default)]
    pub offset: usize,
    pub limit: Option<usize>,
    pub of: Option<Subject>,
    /// Whether a plain list has the objects that the cluster has made for its own use.
    #[serde(default)]
    pub internal: bool,
    /// Whether to leave out the previews and services of the stacks that the user can see.
    #[serde(default)]
    pub top_level: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Subject {
    pub kind: String,
    #[serde(default)]
    pub namespace: String,
    pub name: String,
}

/// Reads the body of a request.
pub(super) fn parse(body: &[u8]) -> Result<BTreeMap<String, Query>, Status> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Request {
        queries: BTreeMap<String, Query>,
    }
    if body.len() > BODY_BYTES_MAX {
        return Err(Status::too_large(format!(
            "the queries have more than {BODY_BYTES_MAX} bytes"
        )));
    }
    let request = serde_json::from_slice::<Request>(body);
    let invalid = |error| Status::bad_request(cut(&format!("cannot read the queries: {error}")));
    let mut queries = request.map_err(invalid)?.queries;
    if queries.len() > QUERIES_MAX {
        return Err(Status::bad_request(format!(
            "ask for at most {QUERIES_MAX} queries at a time"
        )));
    }
    if queries.values().filter(|query| query.list == List::Fit).count() > 1 {
        return Err(Status::bad_request("ask for the list `fit` of one pod at a time"));
    }
    for query in queries.values_mut() {
        query.namespace.take_if(|namespace| namespace.is_empty());
        query.sort.take_if(|sort| sort.is_empty());
    }
    Ok(queries)
}

impl Query {
    /// The one namespace that its rows are in, if they have any.
    pub(super) fn namespace_of_rows(&self) -> Option<&str> {
        let of_subject = self.of.as_ref().map(|of| of.namespace.as_str());
        self.namespace.as_deref().or(of_subject.filter(|one| !one.is_empty()))
    }

    /// The words of the filter, in lower case; or why the query is beyond a limit.
    pub(super) fn words(&self) -> Result<Vec<String>, String> {
        let filter = text(&self.filter);
        let words =
            Vec::from_iter(filter.split_whitespace().take(WORDS_MAX + 1).map(str::to_lowercase));
        if filter.len() > FILTER_BYTES_MAX || words.len() > WORDS_MAX {
            Err(format!("A filter can have at most {WORDS_MAX} words and {FILTER_BYTES_MAX} bytes"))
        } else if self.limit.is_some_and(|limit| limit > WINDOW_MAX) {
            Err(format!("A window has at most {WINDOW_MAX} rows"))
        } else {
            Ok(words)
        }
    }
}

impl Subject {
    fn is(&self, key: &Key) -> bool {
        self.name == key.name && self.kind == key.resource.kind && self.namespace == key.namespace()
    }

    /// Whether a row is its own, or belongs to it.
    pub(super) fn has(&self, row: &Row) -> bool {
        let is_node = |node: &Option<String>| self.kind == NODES.kind && text(node) == self.name;
        let is_among = |apps: &[Ref]| apps.iter().any(|app| self.is(&app.0));
        let belongs = match &row.fields {
            Fields::Pod(pod) => self.is(&pod.app.0) || is_node(&pod.node),
            Fields::Change(change) => self.kind == NODES.kind && change.nodes.contains(&self.name),
            Fields::Move(moved) => self.kind == NODES.kind && moved.from == self.name,
            Fields::Volume(volume) => is_among(&volume.apps) || is_node(&volume.node),
            Fields::Host(host) => is_among(&host.apps),
            Fields::Service(service) => is_among(&service.apps),
            Fields::Node(node) => self.kind == zones::KIND && text(&node.zone) == self.name,
            Fields::Custom(object) => {
                (self.kind == custom::KIND && self.name == row.kind)
                    || object.owner.as_ref().is_some_and(|owner| owner.is(&self.kind, &self.name))
            }
            Fields::Stack(stack) => {
                self.kind == STACKS.kind
                    && self.namespace == row.namespace
                    && stack.preview.as_ref().is_some_and(|preview| preview.parent == self.name)
            }
            Fields::Fit(_) => true,
            _ => false,
        };
        belongs || self.is_of(row) || (self.kind == STACKS.kind && self.has_in_stack(row))
    }

    /// Docker names the parts of a stack `STACK_PART`.
    fn has_in_stack(&self, row: &Row) -> bool {
        let is_part = |title: &Option<String>| {
            text(title).strip_prefix(&self.name).is_some_and(|rest| rest.starts_with('_'))
        };
        row.namespace == self.namespace
            && match &row.fields {
                Fields::App(app) => {
                    app.swarm.as_ref().is_some_and(|it| text(&it.stack) == self.name)
                }
                Fields::Host(host) => host.apps.iter().any(|app| is_part(&app.1)),
                _ => is_part(&row.title),
            }
    }

    /// Whether a row is its own.
    pub(super) fn is_of(&self, row: &Row) -> bool {
        self.name == row.name && self.kind == row.kind && self.namespace == row.namespace
    }
}
