//! The types of items in responses that can be filtered.

use super::FilterFieldType;
use super::FilterFieldType::{Boolean, Integer, List, Map, Struct, Text};

const TEXTS: FilterFieldType = List(&Text);
const META: FilterFieldType = Map(&Text);

/// `/v1/catalog/nodes`.
pub const NODE: FilterFieldType = Struct(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", META),
    ("Meta", META),
]);

/// `/v1/agent/services`, and the services of `/v1/catalog/node/…`.
pub const SERVICE: FilterFieldType = Struct(&[
    ("Kind", Text),
    ("ID", Text),
    ("Service", Text),
    ("Tags", TEXTS),
    ("Address", Text),
    ("TaggedAddresses", Map(&SERVICE_ADDRESS)),
    ("Meta", META),
    ("Port", Integer),
    ("Weights", WEIGHTS),
    ("EnableTagOverride", Boolean),
    ("Proxy", PROXY),
    ("Connect", CONNECT),
]);

/// `/v1/catalog/service/…`.
pub const SERVICE_NODE: FilterFieldType = Struct(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", META),
    ("NodeMeta", META),
    ("ServiceKind", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", TEXTS),
    ("ServiceAddress", Text),
    ("ServiceTaggedAddresses", Map(&SERVICE_ADDRESS)),
    ("ServiceWeights", WEIGHTS),
    ("ServiceMeta", META),
    ("ServicePort", Integer),
    ("ServiceEnableTagOverride", Boolean),
    ("ServiceProxy", PROXY),
    ("ServiceConnect", CONNECT),
]);

/// `/v1/agent/checks`, `/v1/health/node/…`, `/v1/health/checks/…` and `/v1/health/state/…`.
pub const CHECK: FilterFieldType = Struct(&[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", TEXTS),
    ("Type", Text),
]);

/// `/v1/health/service/…` and `/v1/internal/ui/services`.
pub const SERVICE_HEALTH: FilterFieldType =
    Struct(&[("Node", NODE), ("Service", SERVICE), ("Checks", List(&CHECK))]);

const SERVICE_ADDRESS: FilterFieldType = Struct(&[("Address", Text), ("Port", Integer)]);
const WEIGHTS: FilterFieldType = Struct(&[("Passing", Integer), ("Warning", Integer)]);
const CONNECT: FilterFieldType = Struct(&[("Native", Boolean)]);
const MESH_GATEWAY: FilterFieldType = Struct(&[("Mode", Text)]);

const PROXY: FilterFieldType = Struct(&[
    ("DestinationServiceName", Text),
    ("DestinationServiceID", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Integer),
    ("Upstreams", List(&UPSTREAM)),
    ("MeshGateway", MESH_GATEWAY),
    ("Expose", Struct(&[("Checks", Boolean), ("Paths", List(&EXPOSED_PATH))])),
]);

const UPSTREAM: FilterFieldType = Struct(&[
    ("DestinationType", Text),
    ("DestinationNamespace", Text),
    ("DestinationName", Text),
    ("Datacenter", Text),
    ("LocalBindAddress", Text),
    ("LocalBindPort", Integer),
    ("MeshGateway", MESH_GATEWAY),
]);

const EXPOSED_PATH: FilterFieldType = Struct(&[
    ("ListenerPort", Integer),
    ("Path", Text),
    ("LocalPathPort", Integer),
    ("Protocol", Text),
    ("ParsedFromCheck", Boolean),
]);
