//! The order of rows.

use pontoon_diagnosis::words::text;
use pontoon_index::fields::{Amount, Fields};
use pontoon_index::row::{List, Row};

use super::samples::Samples;

/// The fields by which rows can be sorted, separated by spaces. A list counts as its first item.
const SORTABLE: &str = "id kind namespace name state status cause since created list detail ready \
    desired updated images hosts schedule container app node containers restarts restarted ip cpu \
    memory memoryLimit role zone availability pods address podRange version at from to user commit fitsIf \
    volume class size apps host backends certificate type addresses ports subnet members \
    internal keys group objects";

pub(super) fn is_sortable(field: &str) -> bool {
    SORTABLE.split(' ').any(|known| known == field) || cell(field).is_some()
}

/// The position of a custom object's cell, from a field such as `cell0`.
fn cell(field: &str) -> Option<usize> {
    field.strip_prefix("cell")?.parse().ok()
}

/// What a row is compared by. Rows that are equal in it keep the order of their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortKey<'r>(i64, &'r str);

impl SortKey<'_> {
    pub(super) const FIRST: Self = Self(i64::MIN, "");
}

fn number(number: impl TryInto<i64>) -> Option<SortKey<'static>> {
    Some(SortKey(number.try_into().unwrap_or(i64::MAX), ""))
}

fn word(text: &str) -> Option<SortKey<'_>> {
    (!text.is_empty()).then_some(SortKey(0, text))
}

fn first(texts: &[String]) -> Option<SortKey<'_>> {
    word(texts.first()?)
}

/// Addresses are in the order of their numbers.
fn address(text: &str) -> Option<SortKey<'_>> {
    let parsed = text.split('/').next()?.parse::<std::net::Ipv4Addr>();
    word(text).map(|_| SortKey(parsed.map_or(i64::MAX, |ip| ip.to_bits().into()), text))
}

fn share(amount: &Amount) -> Option<SortKey<'static>> {
    (amount.capacity > 0.0).then(|| SortKey((amount.requested / amount.capacity * 1e9) as i64, ""))
}

/// The key of a list's own order. `words` are those of the filter.
pub(super) fn natural(list: List, row: &Row, words: &[String]) -> Option<SortKey<'static>> {
    match (list, &row.fields) {
        (List::Changes, Fields::Change(change)) => {
            // Within a second, the low bits of the store's revision are enough.
            number(-((change.at << 24) | (change.revision & 0xff_ffff).cast_signed()))
        }
        (List::Moves, Fields::Move(moved)) => number(moved.at.saturating_neg()),
        (List::Kinds, Fields::Kind(kind)) => number(kind.objects == 0),
        (List::Search, _) => {
            let title = text(&row.title).to_lowercase();
            let closeness = |name: &str, word: &str| match name.find(word) {
                Some(0) if word.len() == name.len() => 0,
                Some(0) => 1,
                Some(_) => 2,
                None => 3,
            };
            let best = |word: &String| closeness(&row.name, word).min(closeness(&title, word));
            let closeness: i64 = words.iter().map(best).min().unwrap_or(0);
            number(closeness * 1_000 + row.list as i64 * 10 + row.state as i64)
        }
        _ => number(row.state as i64),
    }
}

/// The key of a field; `None` if the row does not have it.
pub(super) fn by_field<'r>(row: &'r Row, field: &str, samples: &Samples) -> Option<SortKey<'r>> {
    match field {
        "id" => word(&row.id),
        "kind" => word(&row.kind),
        "namespace" => word(&row.namespace),
        "name" => word(&row.name),
        "state" => number(row.state as i64),
        "status" => word(&row.status),
        "cause" => row.findings.first().and_then(|_| word(&row.cause)),
        "since" => number(row.findings.first()?.since?),
        "created" => number(row.created?),
        "list" => number(row.list as i64),
        "detail" => word(row.fields.texts().first().copied()?),
        _ => of_workloads(&row.fields, field, samples).or_else(|| of_others(&row.fields, field)),
    }
}

fn of_workloads<'r>(fields: &'r Fields, field: &str, samples: &Samples) -> Option<SortKey<'r>> {
    match (fields, field) {
        (Fields::App(app), "ready") => number(app.ready),
        (Fields::App(app), "desired") => number(app.desired),
        (Fields::App(app), "updated") => number(app.updated),
        (Fields::App(app), "images") => first(&app.images),
        (Fields::App(app), "hosts") => first(&app.hosts),
        (Fields::App(app), "schedule") => word(text(&app.schedule)),
        (Fields::App(app), "container") => word(text(&app.container)),
        (Fields::Pod(pod), "app") => word(&pod.app.0.name),
        (Fields::Pod(pod), "node") => word(text(&pod.node)),
        (Fields::Pod(pod), "ready") => number(pod.ready),
        (Fields::Pod(pod), "containers") => first(&pod.containers),
        (Fields::Pod(pod), "restarts") => number(pod.restarts),
        (Fields::Pod(pod), "restarted") => number(pod.restarted?),
        (Fields::Pod(pod), "ip") => address(text(&pod.ip)),
        (Fields::Pod(pod), "cpu") => number(samples.of_pod(pod)?.0),
        (Fields::Pod(pod), "memory") => number(samples.of_pod(pod)?.1),
        (Fields::Pod(pod), "memoryLimit") => number(pod.memory_limit?),
        _ => None,
    }
}

fn of_others<'r>(fields: &'r Fields, field: &str) -> Option<SortKey<'r>> {
    match (fields, field) {
        (Fields::Node(node), "role") => word(node.role),
        (Fields::Node(node), "zone") => word(text(&node.zone)),
        (Fields::Node(node), "availability") => word(node.availability.as_str()),
        (Fields::Node(node), "pods") => number(node.pods),
        (Fields::Node(node), "cpu") => share(&node.cpu),
        (Fields::Node(node), "memory") => share(&node.memory),
        (Fields::Node(node), "address") => address(text(&node.address)),
        (Fields::Node(node), "podRange") => address(text(&node.pod_range)),
        (Fields::Node(node), "version") => word(text(&node.version)),
        (Fields::Zone(zone), "cpu") => share(&zone.cpu),
        (Fields::Zone(zone), "memory") => share(&zone.memory),
        (Fields::Fit(fit), "cpu") => share(&fit.cpu),
        (Fields::Fit(fit), "memory") => share(&fit.memory),
        (Fields::Fit(fit), "fitsIf") => word(&fit.fits_if.as_ref()?.0),
        (Fields::Change(change), "at") => number(change.at),
        (Fields::Change(change), "user") => word(&change.user.as_ref()?.0),
        (Fields::Change(change), "commit") => word(&change.commit.as_ref()?.0),
        (Fields::Move(moved), "at") => number(moved.at),
        (Fields::Move(moved), "from") => word(&moved.from),
        (Fields::Move(moved), "to") => word(text(&moved.to)),
        (Fields::Volume(volume), "volume") => word(text(&volume.volume)),
        (Fields::Volume(volume), "node") => word(text(&volume.node)),
        (Fields::Volume(volume), "class") => word(text(&volume.class)),
        (Fields::Volume(volume), "size") => number(volume.size?),
        (Fields::Volume(volume), "apps") => word(&volume.apps.first()?.0.name),
        (Fields::Host(host), "host") => word(&host.host),
        (Fields::Host(host), "backends") => first(&host.backends),
        (Fields::Host(host), "ready") => number(host.ready),
        (Fields::Host(host), "certificate") => number(host.certificate.as_ref()?.expires),
        (Fields::Service(service), "type") => word(&service.kind),
        (Fields::Service(service), "addresses") => address(service.addresses.first()?),
        (Fields::Service(service), "ports") => first(&service.ports),
        (Fields::Service(service), "ready") => number(service.ready),
        (Fields::Service(service), "apps") => word(&service.apps.first()?.0.name),
        (Fields::Network { subnet, .. }, "subnet") => address(text(subnet)),
        (Fields::Network { members, .. }, "members") => number(*members),
        (Fields::Network { internal, .. }, "internal") => number(*internal),
        (Fields::Config { keys, .. }, "keys") => first(keys),
        (Fields::Config { kind, .. }, "type") => word(text(kind)),
        (Fields::Kind(kind), "group") => word(&kind.group),
        (Fields::Kind(kind), "objects") => number(kind.objects),
        (Fields::Custom(object), _) => {
            let cell = object.cells.get(cell(field)?)?;
            cell.as_f64().map_or_else(|| word(cell.as_str()?), |one| number((one * 1e3) as i64))
        }
        _ => None,
    }
}
