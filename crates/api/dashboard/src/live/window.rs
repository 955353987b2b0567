//! The rows that a query selects for a user. Pure; it reads a copy of the tables, and no lock is
//! held meanwhile.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_diagnosis::State;
use pontoon_diagnosis::words::cut;
use pontoon_diagnosis::workload::KINDS;
use pontoon_index::fields::Fields;
use pontoon_index::row::{List, Row, id_of, seen};
use pontoon_index::tables::Tables;
use pontoon_model::resource::{
    CONFIG_MAPS, CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, INGRESSES, JOBS, NETWORKS, NODES,
    PERSISTENT_VOLUME_CLAIMS, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS, Resource, SECRETS,
    SERVICES, STACKS, STATEFUL_SETS,
};

use super::order::{self, SortKey};
use super::query::{Query, Subject, WINDOW_MAX};
use super::samples::{NODES_MAX, Samples};
use super::sight::Access;
use super::source::Managers;
use super::{kinds, zones};

/// All that a user's rows are selected from, at one moment.
#[derive(Clone, Copy)]
pub(super) struct Scene<'s> {
    pub tables: &'s Tables,
    pub access: &'s Access,
    pub samples: &'s Samples,
    pub managers: &'s Managers,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    pub total: usize,
    pub counts: BTreeMap<State, usize>,
    pub rows: Vec<Arc<Row>>,
    /// The nodes whose samples of pods the window needs.
    pub nodes: BTreeSet<String>,
}

type Seen<'s> = Cow<'s, Arc<Row>>;

/// The kept lists that the rows of a list come from.
pub(super) fn sources(list: &List) -> &[List] {
    use List::{Apps, Configs, Hosts, Networks, Nodes, Pods, Services, Stacks, Volumes};
    match list {
        List::Search => &[Apps, Nodes, Hosts, Services, Volumes, Pods, Networks, Configs, Stacks],
        List::Zones => &[Nodes],
        List::Fit | List::Kinds | List::Custom => &[],
        kept => std::slice::from_ref(kept),
    }
}

/// Why a user gets nothing of a list. It depends only on roles, so it reveals nothing that exists.
pub(super) fn check_permissions(query: &Query, access: &Access) -> Result<(), String> {
    let resources: &[&Resource] = match query.list {
        List::Apps => &[
            DEPLOYMENTS,
            STATEFUL_SETS,
            DAEMON_SETS,
            CRON_JOBS,
            JOBS,
            REPLICA_SETS,
            REPLICATION_CONTROLLERS,
            PODS,
        ],
        List::Nodes | List::Zones | List::Fit => &[NODES],
        List::Hosts => &[INGRESSES],
        List::Services => &[SERVICES],
        List::Volumes => &[PERSISTENT_VOLUME_CLAIMS],
        List::Pods => &[PODS],
        List::Networks => &[NETWORKS],
        List::Configs => &[CONFIG_MAPS, SECRETS],
        List::Stacks => &[STACKS],
        List::Changes | List::Moves | List::Problems | List::Search | List::Kinds => {
            return check_namespace(query, access);
        }
        List::Custom => return Ok(()),
    };
    let check = |resources: &[&Resource], namespace: Option<&str>| {
        let sight = namespace.map_or_else(|| access.somewhere(), |one| access.within(one));
        if resources.iter().any(|resource| sight.has(resource)) {
            return Ok(());
        }
        let place = namespace.filter(|_| resources[0].namespaced);
        let place = place.map(|one| format!(" in the namespace {one}")).unwrap_or_default();
        Err(cut(&format!("You may not list {}{place}", resources[0].plural)))
    };
    check(resources, query.namespace_of_rows())?;
    match (query.list, &query.of) {
        (List::Fit, Some(pod)) if pod.kind == PODS.kind => check(&[PODS], Some(&pod.namespace)),
        (List::Fit, _) => Err("The list `fit` is of a pod".to_owned()),
        _ => Ok(()),
    }
}

/// A list of many kinds is refused if the user may list none of them in its namespace.
fn check_namespace(query: &Query, access: &Access) -> Result<(), String> {
    let Some(namespace) = query.namespace_of_rows() else { return Ok(()) };
    let sees_built_in = access.within(namespace).resources().any(|resource| resource.namespaced);
    let sees_custom = matches!(query.list, List::Kinds | List::Search)
        && access.custom.values().flatten().any(|one| one.is_empty() || one == namespace);
    if sees_built_in || sees_custom {
        return Ok(());
    }
    Err(cut(&format!("You may not list anything in the namespace {namespace}")))
}

/// `fit` has the rows of that list, which are not kept.
pub(super) fn window(scene: Scene<'_>, query: &Query, fit: &[Arc<Row>]) -> Result<Window, String> {
    let words = query.words()?;
    if let Some(field) = query.sort.as_deref().filter(|field| !order::is_sortable(field)) {
        return Err(cut(&format!("Rows cannot be sorted by {field}")));
    }
    let computed = match query.list {
        List::Zones => {
            let nodes = scene.tables.rows(List::Nodes, "");
            let nodes = Vec::from_iter(nodes.filter_map(|row| seen(row, scene.access.everywhere)));
            zones::rows(nodes.iter().map(|row| &**row), scene.samples)
        }
        List::Fit => fit.to_vec(),
        _ => kinds::rows(&scene.tables.kinds, query, scene.access, &words)?,
    };
    let mut window = Window::default();
    let mut rows = matching(scene, query, &words, &computed);
    let mut counts = [0; State::Fine as usize + 1];
    rows.iter().for_each(|row| counts[row.state as usize] += 1);
    let states = [State::Failing, State::Warning, State::Pending, State::Unknown, State::Fine];
    window.counts = states.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect();
    if let Some(state) = query.state {
        rows.retain(|row| row.state == state);
    }
    window.total = rows.len();
    let chosen =
        Vec::from_iter(select(scene, query, &words, &rows).into_iter().map(|at| &rows[at]));
    if query.list == List::Pods {
        let is_by_use = matches!(query.sort.as_deref(), Some("cpu" | "memory"));
        let of_all = is_by_use.then(|| nodes_of(rows.iter())).flatten();
        window.nodes = of_all.or_else(|| nodes_of(chosen.iter().copied())).unwrap_or_default();
    }
    let leader = scene.managers.leader();
    let complete = |row: &Seen<'_>| match query.list {
        List::Problems | List::Search => found(row, query.list, &words),
        _ => scene.samples.complete(row.clone(), scene.access.within(&row.namespace), leader),
    };
    window.rows = chosen.into_iter().map(complete).collect();
    Ok(window)
}

/// The rows that match all but the query's state, in the order of their lists and ids.
fn matching<'s>(
    scene: Scene<'s>,
    query: &Query,
    words: &[String],
    computed: &'s [Arc<Row>],
) -> Vec<Seen<'s>> {
    if query.list == List::Search && words.is_empty() {
        return Vec::new();
    }
    // The rows of nodes are in no namespace, and concern all.
    let prefixes = match query.namespace_of_rows() {
        Some(namespace) => vec![",".to_owned(), format!("{namespace},")],
        None => vec![String::new()],
    };
    let lists = if query.list == List::Zones { &[] } else { sources(&query.list) };
    let tables = scene.tables;
    let kept =
        lists.iter().flat_map(|list| prefixes.iter().flat_map(move |one| tables.rows(*list, one)));
    let is_search = query.list == List::Search;
    let hides_internal =
        !query.internal && query.list != List::Problems && words.is_empty() && query.of.is_none();
    let mut last = ("", scene.access.everywhere);
    let visible = kept.chain(computed).filter_map(|row| {
        if !scene.access.by_namespace.is_empty() && last.0 != row.namespace {
            last = (row.namespace.as_str(), scene.access.within(&row.namespace));
        }
        seen(row, last.1)
    });
    let matches = |row: &Seen<'_>| {
        let has =
            |word: &String| row.text.contains(word.as_str()) || (is_search && is_called(row, word));
        (query.list != List::Problems || row.is_problem())
            && query.of.as_ref().is_none_or(|of| of.has(row) || is_deployment_of(scene, of, row))
            && !(row.is_internal && hides_internal)
            && !(query.top_level && is_part_of_visible_stack(scene, row))
            && words.iter().all(has)
            && !(is_search && is_also_app(row))
    };
    visible.filter(matches).collect()
}

/// Whether a row is a stack's deployment that concerns this service of the stack.
fn is_deployment_of(scene: Scene<'_>, service: &Subject, row: &Row) -> bool {
    let Fields::Change(change) = &row.fields else { return false };
    if row.kind != STACKS.kind || row.namespace != service.namespace {
        return false;
    }
    let found = KINDS.into_iter().find(|resource| resource.kind == service.kind);
    let key = found.map(|resource| Key::new(resource, Some(&service.namespace), &service.name));
    let Some(app) = key.and_then(|key| scene.tables.row(List::Apps, &id_of(&key))) else {
        return false;
    };
    let Fields::App(fields) = &app.fields else { return false };
    fields.swarm.as_ref().is_some_and(|swarm| swarm.stack.as_ref() == Some(&row.name))
        && change.concerns(app.title.as_ref().unwrap_or(&app.name))
}

fn is_part_of_visible_stack(scene: Scene<'_>, row: &Row) -> bool {
    let stack = match &row.fields {
        Fields::App(app) => app.swarm.as_ref().and_then(|swarm| swarm.stack.as_ref()),
        Fields::Stack(stack) => stack.preview.as_ref().map(|preview| &preview.parent),
        _ => None,
    };
    // `docker stack deploy` labels services as parts of a stack, but creates no Stack.
    let id = stack.map(|name| id_of(&Key::new(STACKS, Some(&row.namespace), name)));
    id.is_some_and(|id| scene.tables.row(List::Stacks, &id).is_some())
        && scene.access.within(&row.namespace).has(STACKS)
}

fn is_also_app(row: &Row) -> bool {
    matches!(&row.fields, Fields::Pod(pod) if pod.app.0.is(PODS))
}

/// Whether other products have this word for what the row shows.
fn is_called(row: &Row, word: &str) -> bool {
    match (&row.fields, word) {
        (Fields::Pod(_), "task" | "allocation" | "container") => true,
        (Fields::App(_), "app" | "workload") | (Fields::Volume(_), "volume" | "pvc") => true,
        (Fields::App(app), "service") => app.swarm.is_some(),
        (Fields::App(app), "stack") => {
            app.swarm.as_ref().is_some_and(|swarm| swarm.stack.is_some())
        }
        (Fields::App(app), "container") => app.container.is_some(),
        (Fields::Host(_), "host" | "route") => true,
        _ => false,
    }
}

/// The positions of the window's rows. Only these are sorted.
fn select(scene: Scene<'_>, query: &Query, words: &[String], rows: &[Seen<'_>]) -> Vec<usize> {
    let keys = rows.iter().map(|row| match &query.sort {
        Some(field) => order::by_field(row, field, scene.samples),
        // However much it owns, an open object is in the first window.
        None if query.of.as_ref().is_some_and(|of| query.list == List::Custom && of.is_of(row)) => {
            Some(SortKey::FIRST)
        }
        None => order::natural(query.list, row, words),
    });
    let mut keys: Vec<(Option<SortKey<'_>>, usize)> = keys.zip(0..).collect();
    let compare = |a: &(Option<SortKey<'_>>, usize), b: &(Option<SortKey<'_>>, usize)| {
        let by_key: Ordering = match (a.0, b.0) {
            (Some(a), Some(b)) if query.descending => b.cmp(&a),
            (Some(a), Some(b)) => a.cmp(&b),
            // Rows without the field are always last.
            (a, b) => a.is_none().cmp(&b.is_none()),
        };
        by_key.then(a.1.cmp(&b.1))
    };
    let end = query.offset.saturating_add(query.limit.unwrap_or(WINDOW_MAX));
    if end < keys.len() {
        keys.select_nth_unstable_by(end, compare);
        keys.truncate(end);
    }
    if query.offset >= keys.len() {
        return Vec::new();
    }
    keys.select_nth_unstable_by(query.offset, compare);
    let shown = &mut keys[query.offset..];
    shown.sort_unstable_by(compare);
    shown.iter().map(|(_, position)| *position).collect()
}

/// The nodes of pods, unless they are too many to ask.
fn nodes_of<'r>(rows: impl Iterator<Item = &'r Seen<'r>>) -> Option<BTreeSet<String>> {
    let mut nodes = BTreeSet::new();
    for row in rows {
        let Fields::Pod(pod) = &row.fields else { continue };
        nodes.extend(pod.node.as_deref().filter(|_| !pod.facts.is_finished));
        if nodes.len() > NODES_MAX {
            return None;
        }
    }
    Some(nodes.into_iter().map(str::to_owned).collect())
}

/// A row of another list, as `problems` or `search` has it.
fn found(row: &Row, list: List, words: &[String]) -> Arc<Row> {
    let texts = row.fields.texts();
    let has_word =
        |text: &&&str| words.iter().any(|word| text.to_lowercase().contains(word.as_str()));
    let detail = texts.iter().find(has_word).or(texts.first());
    // An Ingress has a row for each of its hosts.
    let detail = detail.filter(|_| list == List::Search || row.list == List::Hosts);
    // A custom object is found by its name, and a cell says nothing without its column.
    let detail = detail.filter(|_| row.list != List::Custom);
    let mut found = row.clone();
    let (swarm, container) = match &row.fields {
        Fields::App(app) => (app.swarm.clone(), app.container.clone()),
        _ => (None, None),
    };
    let detail = detail.map(|text| cut(text));
    found.fields = Fields::Found { list: row.list, detail, swarm, container };
    Arc::new(found)
}
