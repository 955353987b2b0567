//! The rows that a query takes from the custom kinds, for the lists `kinds`, `custom` and `search`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use pontoon_cache::CachedObject;
use pontoon_diagnosis::words::cut;
use pontoon_index::custom::{self, KIND, ServedKind};
use pontoon_index::kinds::{Kind, Kinds, LazyRow};
use pontoon_index::row::{List, Row};

use super::query::{Query, Subject};
use super::sight::Access;
use crate::endpoint::{Action, Permissions};

/// The most custom objects that a search decodes. It takes the closest names.
pub(super) const FOUND_MAX: usize = 100;

/// The part of a kind that a query selects, and that its user may list.
struct Visible<'k> {
    served: &'k ServedKind,
    namespaces: Vec<&'k OrdMap<String, Arc<LazyRow>>>,
}

/// The kinds that the rows of a query are from.
fn read_by<'k>(
    known: &'k Kinds,
    query: &'k Query,
) -> impl Iterator<Item = (&'k Kind, &'k ServedKind)> {
    let reads = matches!(query.list, List::Kinds | List::Custom | List::Search);
    let only = query.of.as_ref().filter(|of| of.kind == KIND);
    let all = reads.then(|| known.all.values()).into_iter().flatten();
    all.filter_map(|kind| Some((kind, kind.served.as_deref()?)))
        .filter(move |(_, served)| only.is_none_or(|of| of.name == served.name))
}

/// Changes whenever the query's rows from here may have.
pub(super) fn version_for(known: &Kinds, query: &Query) -> [u64; 2] {
    let count =
        |[kinds, newest]: [u64; 2], (kind, _): (&Kind, _)| [kinds + 1, newest.max(kind.version)];
    read_by(known, query).fold([0, 0], count)
}

/// [`Access::custom`] for these queries. To ask for each kind in each namespace would take too
/// long. So only those count that have objects of the kind, or that a query names.
pub(super) fn reach<'q>(
    known: &Kinds,
    queries: impl Iterator<Item = &'q Query>,
    permissions: &dyn Permissions,
    access: &Access,
    namespaces: &OrdSet<String>,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut readers = BTreeMap::<&str, (&Kind, &ServedKind, Vec<&Query>)>::new();
    for query in queries {
        for (kind, served) in read_by(known, query) {
            readers.entry(&served.name).or_insert((kind, served, Vec::new())).2.push(query);
        }
    }
    let reach = readers.into_values().map(|(kind, served, queries)| {
        let (group, resource) = (&served.definition.group, served.plural());
        let allows = |namespace: &&str| {
            let list = Action { verb: "list", group, resource, ..Action::default() };
            permissions.allows(&Action { namespace, ..list })
        };
        let mut allowed = BTreeSet::from_iter(Some("").filter(allows));
        if allowed.is_empty() && served.definition.namespaced {
            let named = queries.iter().filter_map(|query| query.namespace_of_rows());
            allowed.extend(kind.objects.keys().map(String::as_str).chain(named).filter(allows));
        }
        if allowed.is_empty() && served.definition.namespaced {
            // A kind without visible objects is still shown if one namespace allows it.
            let names = |of: &Subject| kind_of(of) == served.name;
            let is_named = queries.iter().any(|query| query.of.as_ref().is_some_and(names));
            let is_listed = queries.iter().any(|query| query.list != List::Custom);
            let all = is_named.then(|| namespaces.iter()).into_iter().flatten();
            let seen = is_listed.then(|| access.by_namespace.keys()).into_iter().flatten();
            allowed.extend(seen.chain(all).map(String::as_str).find(allows));
        }
        (served.name.clone(), allowed.into_iter().map(str::to_owned).collect())
    });
    reach.collect()
}

fn visible<'k>(
    known: &'k Kinds,
    query: &'k Query,
    access: &'k Access,
) -> impl Iterator<Item = Visible<'k>> {
    read_by(known, query).filter_map(move |(kind, served)| {
        let allowed = access.custom.get(&served.name)?;
        let allows = |namespace: &str| allowed.contains("") || allowed.contains(namespace);
        let only = query.namespace_of_rows().filter(|_| served.definition.namespaced);
        let is_shown = |namespace: &str| only.is_none_or(|only| only == namespace);
        let namespaces = kind.objects.iter().filter(|(one, _)| is_shown(one) && allows(one));
        let namespaces = namespaces.map(|(_, objects)| objects).collect();
        only.map_or(!allowed.is_empty(), allows).then_some(Visible { served, namespaces })
    })
}

/// The rows that a query takes from here, before its filter; or why there are none.
pub(super) fn rows(
    known: &Kinds,
    query: &Query,
    access: &Access,
    words: &[String],
) -> Result<Vec<Arc<Row>>, String> {
    let visible = Vec::from_iter(visible(known, query, access));
    let kinds = visible.iter().map(|kind| {
        let objects = kind.namespaces.iter().map(|objects| objects.len()).sum();
        kind.served.row(objects, query.of.is_some())
    });
    let mut rows = match (query.list, &query.of) {
        (List::Custom, None) => {
            return Err("The list `custom` is of a kind or an object".into());
        }
        (List::Custom, Some(of)) => {
            if !visible.iter().any(|kind| kind.served.name == kind_of(of)) {
                return Err(refusal(known, query, kind_of(of)));
            }
            let wanted = objects(&visible).filter(|(served, object)| {
                of.kind == KIND || belongs(&served.name, &object.entry, of)
            });
            Vec::from_iter(wanted.filter_map(|(served, object)| object.row(served)))
        }
        (List::Search, _) if words.is_empty() => Vec::new(),
        (List::Search, _) => kinds.chain(found(&visible, words)).collect(),
        _ => kinds.collect(),
    };
    rows.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(rows)
}

fn refusal(known: &Kinds, query: &Query, name: &str) -> String {
    let Some((_, served)) = read_by(known, query).find(|(_, served)| served.name == name) else {
        return cut(&format!("The cluster has no kind {name}"));
    };
    let place = query.namespace_of_rows().filter(|_| served.definition.namespaced);
    let place = place.map(|one| format!(" in the namespace {one}")).unwrap_or_default();
    cut(&format!("You may not list {}{place}", served.definition.name))
}

/// The kind that a subject is, or is of.
fn kind_of(subject: &Subject) -> &str {
    if subject.kind == KIND { &subject.name } else { &subject.kind }
}

/// Whether an object of this kind is the subject, or is owned by it.
fn belongs(kind: &str, entry: &CachedObject, of: &Subject) -> bool {
    (kind == of.kind && entry.meta().name == of.name)
        || custom::owner(entry.meta()).is_some_and(|owner| owner.is(&of.kind, &of.name))
}

fn objects<'k>(kinds: &'k [Visible<'k>]) -> impl Iterator<Item = (&'k ServedKind, &'k LazyRow)> {
    kinds.iter().flat_map(|kind| {
        let all = kind.namespaces.iter().flat_map(|objects| objects.values());
        all.map(|object| (kind.served, &**object))
    })
}

/// The rows of the objects whose namespace, name and kind have all words.
fn found(kinds: &[Visible<'_>], words: &[String]) -> Vec<Arc<Row>> {
    let matching = objects(kinds).filter_map(|(served, object)| {
        let meta = object.entry.meta();
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let text = format!("{namespace}/{} {}", meta.name, served.name).to_lowercase();
        let has_all = words.iter().all(|word| text.contains(word.as_str()));
        let is_by_name = words.iter().any(|word| meta.name.contains(word.as_str()));
        has_all.then_some(((!is_by_name, meta.name.len()), served, object))
    });
    let mut matching = Vec::from_iter(matching);
    matching.sort_by_key(|(distance, ..)| *distance);
    matching.truncate(FOUND_MAX);
    matching.into_iter().filter_map(|(_, served, object)| object.row(served)).collect()
}
