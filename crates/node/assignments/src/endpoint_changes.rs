//! Sends only the changed endpoints of an EndpointSlice. A rollout changes one or two endpoints at
//! a time, and every node gets every change.
//!
//! A change names the revision that it applies to, so a manager doesn't have to remember what each
//! node has. It encodes each change once for all streams.

use std::collections::HashMap;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_agent_state::ObjectKey;
use pontoon_cache::CacheChange;
use serde::{Deserialize, Serialize};

use crate::digests::digest_of;
use crate::encode::slice_json;
use crate::follow::revision_of;

/// The difference between two consecutive states of a slice.
#[derive(Clone, Serialize, Deserialize)]
pub struct EndpointChange {
    namespace: String,
    name: String,
    /// The revisions of both states.
    from: u64,
    to: u64,
    generation: Option<i64>,
    /// The [digest](crate::digests) of the new state, which the node can't compute without its JSON.
    pub(crate) digest: u64,
    /// The new endpoints, in order.
    parts: Vec<EndpointPart>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum EndpointPart {
    /// The old endpoints from the first index up to the second, exclusive.
    Keep(usize, usize),
    Add(Box<Endpoint>),
}

/// A change doesn't follow from the state that the node has.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MissedChange;

impl EndpointChange {
    /// `None` if the whole slice should be sent: it is new, keeps none of its endpoints, or differs
    /// in something else.
    pub(crate) fn of(change: &CacheChange) -> Option<Self> {
        let (old_entry, new_entry) = change.old.as_ref().zip(change.new.as_ref())?;
        let (old, new) = old_entry.get::<EndpointSlice>().zip(new_entry.get::<EndpointSlice>())?;
        if !differs_only_in_endpoints(old, new) {
            return None;
        }
        let parts = difference(old.endpoints.as_ref()?, new.endpoints.as_ref()?);
        parts.iter().find(|part| matches!(part, EndpointPart::Keep(..)))?;

        Some(Self {
            namespace: change.key.namespace().to_owned(),
            name: change.key.name.clone(),
            from: old_entry.meta().resource_version,
            to: new_entry.meta().resource_version,
            generation: new.metadata.generation,
            digest: digest_of(slice_json(new_entry)?.as_ref()),
            parts,
        })
    }

    pub(crate) fn key(&self) -> ObjectKey {
        (self.namespace.clone(), self.name.clone())
    }

    /// The new state of the node's slice. `None` if the node is ahead of the change: the first
    /// changes of a stream may be older than its full list.
    pub(crate) fn apply(&self, old: &EndpointSlice) -> Result<Option<EndpointSlice>, MissedChange> {
        let revision = revision_of(&old.metadata);
        if revision >= self.to {
            return Ok(None);
        }
        if revision != self.from {
            return Err(MissedChange);
        }

        let old_endpoints = old.endpoints.as_deref().unwrap_or_default();
        let mut endpoints = Vec::with_capacity(old_endpoints.len());
        for part in &self.parts {
            match part {
                EndpointPart::Keep(start, end) => {
                    endpoints
                        .extend_from_slice(old_endpoints.get(*start..*end).ok_or(MissedChange)?);
                }
                EndpointPart::Add(endpoint) => endpoints.push(Endpoint::clone(endpoint)),
            }
        }
        let metadata = ObjectMeta {
            resource_version: Some(self.to.to_string()),
            generation: self.generation,
            ..old.metadata.clone()
        };
        Ok(Some(EndpointSlice {
            metadata,
            address_type: old.address_type.clone(),
            ports: old.ports.clone(),
            endpoints: Some(endpoints),
        }))
    }
}

fn differs_only_in_endpoints(old: &EndpointSlice, new: &EndpointSlice) -> bool {
    let lasting_metadata = |slice: &EndpointSlice| ObjectMeta {
        resource_version: None,
        generation: None,
        managed_fields: None,
        ..slice.metadata.clone()
    };
    old.address_type == new.address_type
        && old.ports == new.ports
        && lasting_metadata(old) == lasting_metadata(new)
}

fn difference(old: &[Endpoint], new: &[Endpoint]) -> Vec<EndpointPart> {
    let positions: HashMap<&[String], usize> =
        old.iter().enumerate().map(|(index, endpoint)| (&endpoint.addresses[..], index)).collect();

    let mut parts = Vec::new();
    for endpoint in new {
        let position = positions.get(&endpoint.addresses[..]).copied();
        match (position.filter(|index| old[*index] == *endpoint), parts.last_mut()) {
            (Some(index), Some(EndpointPart::Keep(_, end))) if *end == index => *end += 1,
            (Some(index), _) => parts.push(EndpointPart::Keep(index, index + 1)),
            (None, _) => parts.push(EndpointPart::Add(Box::new(endpoint.clone()))),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use pontoon_cache::Cache;
    use pontoon_model::object::Object;
    use pontoon_model::resource::ENDPOINT_SLICES;
    use serde_json::json;

    use super::*;

    /// Writes a slice with 100 endpoints, of which one isn't ready.
    fn write(cache: &mut Cache, revision: u64, unready: usize, port: u16) -> CacheChange {
        let endpoint = |n: usize| json!({"addresses": [format!("10.0.0.{n}")], "conditions": {"ready": n != unready}});
        let slice = json!({
            "metadata": {"name": "web", "namespace": "n", "uid": "u"},
            "addressType": "IPv4",
            "ports": [{"port": port}],
            "endpoints": Vec::from_iter((0..100).map(endpoint)),
        });
        let object = Object::from_value(ENDPOINT_SLICES, slice, revision).unwrap();
        cache.apply(ENDPOINT_SLICES, Some("n"), "web", Some(object)).unwrap().unwrap()
    }

    fn new_state(change: &CacheChange) -> EndpointSlice {
        serde_json::from_str(slice_json(change.new.as_ref().unwrap()).unwrap().get()).unwrap()
    }

    #[test]
    fn a_change_has_only_the_changed_endpoints() {
        let mut cache = Cache::default();
        assert!(EndpointChange::of(&write(&mut cache, 1, 10, 80)).is_none(), "it is new");

        let change = EndpointChange::of(&write(&mut cache, 2, 20, 80)).unwrap();

        assert_eq!(json!(change).to_string().matches("addresses").count(), 2);
        assert!(EndpointChange::of(&write(&mut cache, 3, 20, 81)).is_none(), "its port is new");
    }

    #[test]
    fn a_change_applies_only_to_the_state_before_it() {
        let mut cache = Cache::default();
        let changes = [1, 2, 3].map(|n: u8| write(&mut cache, n.into(), n.into(), 80));
        let [first, second, third] = changes.each_ref().map(new_state);
        let last = EndpointChange::of(&changes[2]).unwrap();

        assert_eq!(last.apply(&first), Err(MissedChange));
        assert_eq!(last.apply(&third), Ok(None));
        assert_eq!(last.apply(&second), Ok(Some(third)));
    }
}
