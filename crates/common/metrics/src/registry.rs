//! The metrics of this process. Each part registers a function that writes its metrics, for one of
//! the endpoints. No series is in two, so that scraping all counts nothing twice.

use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::series::{self, Output};

/// Where metrics are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `/metrics` of the Kubernetes API: the parts that only managers have.
    Manager,
    /// `/metrics` of the node API: the parts that every node has.
    Node,
    /// `/metrics/state` of the Kubernetes API: the objects, which are the same on all managers.
    Objects,
}

type Source = dyn Fn(&mut Output<'_>) + Send + Sync;

struct Entry {
    endpoint: Endpoint,
    part: &'static str,
    source: Weak<Source>,
}

static ENTRIES: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

fn entries() -> MutexGuard<'static, Vec<Entry>> {
    ENTRIES.lock()
}

/// Keeps a part's metrics in the registry until it is dropped.
#[must_use = "the series end with the registration"]
pub struct Registration {
    _source: Arc<Source>,
}

/// Adds the metrics of a part. They replace those of an earlier registration of this part, which
/// may still be stopping. `write` must not block.
pub fn register(
    endpoint: Endpoint,
    part: &'static str,
    write: impl Fn(&mut Output<'_>) + Send + Sync + 'static,
) -> Registration {
    let source: Arc<Source> = Arc::new(write);
    let mut entries = entries();
    entries.retain(|entry| (entry.endpoint, entry.part) != (endpoint, part));
    entries.push(Entry { endpoint, part, source: Arc::downgrade(&source) });
    Registration { _source: source }
}

/// The current metrics of an endpoint, of the type `series::CONTENT_TYPE`. It can be appended to
/// other text of that type.
pub fn text(endpoint: Endpoint) -> String {
    writer(endpoint).map(series::text).unwrap_or_default()
}

/// What writes the metrics of an endpoint; `None` if it has no part.
pub fn writer(endpoint: Endpoint) -> Option<impl Fn(&mut Output<'_>) + Send + Sync + 'static> {
    let sources: Vec<Arc<Source>> = entries()
        .iter()
        .filter(|entry| entry.endpoint == endpoint)
        .filter_map(|entry| entry.source.upgrade())
        .collect();
    let has_parts = !sources.is_empty();
    has_parts.then_some(move |out: &mut Output<'_>| sources.iter().for_each(|write| write(out)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_at_one_endpoint_once_and_until_it_ends() {
        let old = register(Endpoint::Node, "part", |out| out.gauge("part", "Old.", 1));
        let new = register(Endpoint::Node, "part", |out| out.gauge("part", "New.", 2));
        let expected = "# HELP part New.\n# TYPE part gauge\npart 2\n";
        assert_eq!(text(Endpoint::Node), expected);
        assert_eq!(text(Endpoint::Manager), "");
        drop(old);
        assert_eq!(text(Endpoint::Node), expected);
        drop(new);
        assert_eq!(text(Endpoint::Node), "");
    }
}
