//! The look-up table for DNS queries, which each node derives from the rows that managers publish.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::mem;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData};
use imbl::OrdMap;
use parking_lot::Mutex;

use super::name::{ConsulZone, host_name};
use super::rows::{DnsRow, DnsRows, QueryRow, RowKey};
use crate::catalog::record::{CheckStatus, ConsulNode, ServiceInstance, StringMap, Weights};
use crate::prepared::{CompiledTemplate, PreparedQuery, matches_prefix};

/// The longest string in a TXT record.
const TEXT_BYTES: usize = 255;
/// The prefix of metadata keys that TXT records omit: these records have only the value.
const OMITTED_KEY_PREFIX: &str = "rfc1035-";

/// The table. Its maps are persistent (`imbl`), so that copies share unchanged parts.
#[derive(Clone, Debug, Default)]
pub(super) struct DnsTable {
    /// The rows that the table was derived from.
    rows: DnsRows,
    /// The instances of prepared queries by the id of their row. They are looked up in `rows` when
    /// they are first needed after an update.
    query_instances: Arc<Mutex<HashMap<String, Arc<QueryInstances>>>>,
    /// The nodes by name in lower case.
    pub(super) nodes: OrdMap<String, Arc<NodeRecords>>,
    pub(super) services: ServiceInstances,
    /// The ids of prepared queries by name in lower case.
    query_ids: OrdMap<String, String>,
    /// Query templates by the length of their prefix and id, those with the longest prefix first.
    templates: OrdMap<(Reverse<usize>, String), Arc<CompiledTemplate>>,
    /// Names by address and row, for reverse queries. If several rows have an address, the first
    /// one's name is returned.
    by_address: OrdMap<(IpAddr, RowKey), Name>,
    /// The servers by name in lower case.
    pub(super) servers: OrdMap<String, Arc<NodeRecords>>,
}

/// The instances in the row of a prepared query, each with its rank by distance (see
/// [`QueryRow::rank`]) and the name of its service in lower case.
pub(super) type QueryInstances = Vec<(usize, String, DnsInstance)>;

/// Instances by service name, node and id, all in lower case. None of them is critical.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServiceInstances(OrdMap<(String, String, String), Arc<DnsInstance>>);

impl ServiceInstances {
    /// The instances of a service by its name in lower case.
    pub(super) fn of(&self, service: &str) -> impl Iterator<Item = &DnsInstance> {
        let found = self.0.range((service.to_owned(), String::new(), String::new())..);
        let found = found.take_while(move |((name, ..), _)| name == service);
        found.map(|(_, instance)| instance.as_ref())
    }
}

/// The data for a node's DNS records.
#[derive(Debug, PartialEq)]
pub(super) struct NodeRecords {
    /// `None` if the node's name is invalid in DNS.
    pub(super) fqdn: Option<Name>,
    pub(super) addresses: Addresses,
    /// TXT records with the node's metadata.
    pub(super) texts: Vec<RData>,
}

/// The addresses of a node or instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Addresses {
    pub(super) v4: Option<Ipv4Addr>,
    pub(super) v6: Option<Ipv6Addr>,
    /// The only address in responses to ANY queries.
    pub(super) any: Option<IpAddr>,
    /// The target of a CNAME, if a host name is registered instead of an address.
    pub(super) alias: Option<Name>,
}

/// An instance that is not critical.
#[derive(Debug, PartialEq)]
pub(super) struct DnsInstance {
    pub(super) addresses: Addresses,
    pub(super) port: u16,
    pub(super) weight: u16,
    /// The target of SRV records.
    pub(super) target: Name,
    /// The service's tags in lower case.
    pub(super) tags: Vec<String>,
    /// Whether all checks are passing.
    pub(super) is_passing: bool,
    pub(super) node: Arc<NodeRecords>,
}

impl DnsTable {
    /// Updates the table to these rows. The cost depends on their difference from the last ones.
    pub(super) fn update(&mut self, now: &DnsRows, zone: &ConsulZone) {
        let before = mem::replace(&mut self.rows, now.clone());
        // Copies of the table keep theirs.
        self.query_instances = Arc::default();
        let mut changed = BTreeSet::new();
        for (key, ..) in before.changes(now) {
            // The names of services depend on their node.
            if let RowKey::Node(node) = key {
                let services = before.services_on(node).chain(now.services_on(node));
                changed.extend(services.cloned());
            }
            changed.insert(key.clone());
        }
        for key in &changed {
            match before.get(key) {
                Some(DnsRow::Node { node, .. }) => self.remove_node(key, node),
                Some(DnsRow::Service { node, service, .. }) => {
                    self.remove_service(key, node, service);
                }
                Some(DnsRow::Query(query)) => self.remove_query(query),
                None => {}
            }
        }
        // Nodes sort before services, whose data includes that of their node.
        for key in &changed {
            match now.get(key) {
                Some(DnsRow::Node { node, is_server }) => {
                    self.add_node(key, node, *is_server, zone);
                }
                Some(DnsRow::Service { node, service, health }) => {
                    if let Some(node) = now.node(node) {
                        self.add_service(key, node, service, *health, zone);
                    }
                }
                Some(DnsRow::Query(query)) => self.add_query(query),
                None => {}
            }
        }
    }

    /// The name of an address, for reverse queries.
    pub(super) fn name_of(&self, address: IpAddr) -> Option<&Name> {
        let first = (address, RowKey::Node(String::new()));
        let ((found, _), name) = self.by_address.range(first..).next()?;
        (*found == address).then_some(name)
    }

    /// Finds a prepared query by its id or name in lower case.
    pub(super) fn query(&self, id_or_name: &str) -> Option<&QueryRow> {
        let by_id = self.rows.query(id_or_name).filter(|row| row.is_whole_query());
        by_id.or_else(|| self.rows.query(self.query_ids.get(id_or_name)?))
    }

    /// Renders the matching template for a name. Also returns the template's row.
    pub(super) fn render_template(&self, name: &str) -> Option<(PreparedQuery, &QueryRow)> {
        let mut templates = self.templates.iter();
        let ((_, id), template) =
            templates.find(|(_, template)| matches_prefix(template.query().name(), name))?;
        Some((template.render(name).ok()?, self.rows.query(id)?))
    }

    fn add_query(&mut self, query: &QueryRow) {
        if let Some(template) = &query.template {
            // A later version may have stored a template that this one cannot compile.
            if let Ok(template) = CompiledTemplate::of((**template).clone()) {
                self.templates.insert(template_key(query), Arc::new(template));
            }
        } else if query.is_whole_query() {
            self.query_ids.insert(query.name.clone(), query.id.clone());
        }
    }

    fn remove_query(&mut self, query: &QueryRow) {
        if query.template.is_some() {
            self.templates.remove(&template_key(query));
        } else if query.is_whole_query() {
            self.query_ids.remove(&query.name);
        }
    }

    fn add_node(&mut self, key: &RowKey, node: &ConsulNode, is_server: bool, zone: &ConsulZone) {
        let records = Arc::new(NodeRecords::of(node, zone));
        if let (Ok(address), Some(fqdn)) = (node.address.parse(), &records.fqdn) {
            self.by_address.insert((address, key.clone()), fqdn.clone());
        }
        let name = node.name.to_ascii_lowercase();
        if is_server {
            self.servers.insert(name.clone(), Arc::clone(&records));
        }
        self.nodes.insert(name, records);
    }

    fn remove_node(&mut self, key: &RowKey, node: &ConsulNode) {
        if let Ok(address) = node.address.parse() {
            self.by_address.remove(&(address, key.clone()));
        }
        let name = node.name.to_ascii_lowercase();
        self.servers.remove(&name);
        self.nodes.remove(&name);
    }

    fn add_service(
        &mut self,
        key: &RowKey,
        node: &ConsulNode,
        service: &ServiceInstance,
        health: CheckStatus,
        zone: &ConsulZone,
    ) {
        if let Ok(address) = service.address.parse::<IpAddr>()
            && let Some(name) = zone.fqdn(&service.name, "service")
        {
            self.by_address.insert((address, key.clone()), name);
        }
        if health == CheckStatus::Critical {
            return;
        }
        if let Some(instance) = self.instance(node, service, health, zone) {
            self.services.0.insert(instance_key(&node.name, service), Arc::new(instance));
        }
    }

    fn remove_service(&mut self, key: &RowKey, node: &str, service: &ServiceInstance) {
        if let Ok(address) = service.address.parse() {
            self.by_address.remove(&(address, key.clone()));
        }
        self.services.0.remove(&instance_key(node, service));
    }

    /// The DNS data of an instance; `None` if it has no valid address.
    fn instance(
        &self,
        node: &ConsulNode,
        service: &ServiceInstance,
        health: CheckStatus,
        zone: &ConsulZone,
    ) -> Option<DnsInstance> {
        let records = self.nodes.get(&node.name.to_ascii_lowercase()).cloned();
        let records = records.unwrap_or_else(|| Arc::new(NodeRecords::of(node, zone)));
        let has_own_address = !service.address.is_empty() || !service.tagged_addresses.is_empty();
        let addresses = match has_own_address {
            true => {
                let address = match service.address.as_str() {
                    "" => &node.address,
                    address => address,
                };
                Addresses::of(address, |tag| {
                    Some(service.tagged_addresses.get(tag)?.address.as_str())
                })
            }
            false => records.addresses.clone(),
        };
        let is_at_node = |address: IpAddr| node.address.parse() == Ok(address);
        // As in Consul, SRV records of an instance with its own address have a name that is derived
        // from the address, and others the name of the node.
        let target = match (addresses.any, &records.fqdn) {
            (Some(address), Some(fqdn)) if !has_own_address && is_at_node(address) => fqdn.clone(),
            (Some(address), _) => zone.for_address(address)?,
            (None, _) => addresses.alias.clone()?,
        };
        Some(DnsInstance {
            port: service.port,
            weight: weight(service.weights, health),
            target,
            tags: service.tags.iter().map(|tag| tag.to_ascii_lowercase()).collect(),
            is_passing: health == CheckStatus::Passing,
            node: records,
            addresses,
        })
    }

    /// The instances of a prepared query, or of one service of a template.
    pub(super) fn instances_of_query(
        &self,
        query: &QueryRow,
        zone: &ConsulZone,
    ) -> Arc<QueryInstances> {
        let lock = || self.query_instances.lock();
        if let Some(found) = lock().get(&query.id) {
            return Arc::clone(found);
        }
        let found = query.instances.iter().enumerate().filter_map(|(position, (node, id))| {
            let mut all_rows = [&self.rows].into_iter().chain(&query.hidden);
            let (node, (service, health)) =
                all_rows.find_map(|rows| rows.node(node).zip(rows.service(node, id)))?;
            let instance = self.instance(node, service, health, zone)?;
            Some((query.rank(position), service.name.to_ascii_lowercase(), instance))
        });
        let found = Arc::new(found.collect::<QueryInstances>());
        lock().insert(query.id.clone(), Arc::clone(&found));
        found
    }

    /// The instances that a template with its own token may select if it renders to this service,
    /// in lower case. There may be others.
    pub(super) fn instances_of_template(
        &self,
        template: &QueryRow,
        service: &str,
        zone: &ConsulZone,
    ) -> Arc<QueryInstances> {
        let service_row = self.rows.query(&format!("{}/{service}", template.id));
        self.instances_of_query(service_row.unwrap_or(template), zone)
    }
}

/// The key in [`DnsTable::templates`].
fn template_key(template: &QueryRow) -> (Reverse<usize>, String) {
    (Reverse(template.name.len()), template.id.clone())
}

/// The key in [`ServiceInstances`].
fn instance_key(node: &str, service: &ServiceInstance) -> (String, String, String) {
    (service.name.to_ascii_lowercase(), node.to_ascii_lowercase(), service.id.to_ascii_lowercase())
}

impl NodeRecords {
    fn of(node: &ConsulNode, zone: &ConsulZone) -> NodeRecords {
        NodeRecords {
            fqdn: zone.fqdn(&node.name, "node"),
            addresses: Addresses::of(&node.address, |tag| {
                Some(node.tagged_addresses.get(tag)?.as_str())
            }),
            texts: texts(&node.meta),
        }
    }
}

impl Addresses {
    /// A single address.
    pub(super) fn at(address: IpAddr) -> Addresses {
        let (v4, v6) = match address {
            IpAddr::V4(address) => (Some(address), None),
            IpAddr::V6(address) => (None, Some(address)),
        };
        Addresses { v4, v6, any: Some(address), alias: None }
    }

    /// The addresses by family. `tagged` returns the tagged address for a tag, if there is one.
    /// They take precedence over `address`, which may be a host name.
    fn of<'a>(address: &str, tagged: impl Fn(&str) -> Option<&'a str>) -> Addresses {
        let untagged = address.parse().map(Addresses::at).unwrap_or_default();
        let tagged_v4: Option<Ipv4Addr> = tagged("lan_ipv4").and_then(|text| text.parse().ok());
        let tagged_v6: Option<Ipv6Addr> = tagged("lan_ipv6").and_then(|text| text.parse().ok());
        // In Consul's order.
        let any = tagged_v6.map(IpAddr::V6).or(tagged_v4.map(IpAddr::V4)).or(untagged.any);
        Addresses {
            v4: tagged_v4.or(untagged.v4),
            v6: tagged_v6.or(untagged.v6),
            any,
            alias: if any.is_none() { host_name(address) } else { None },
        }
    }
}

/// The weight of an SRV record. At least 1, since clients may ignore targets with weight 0.
fn weight(weights: Weights, health: CheckStatus) -> u16 {
    let weight = match health {
        CheckStatus::Warning => weights.warning,
        CheckStatus::Passing | CheckStatus::Critical => weights.passing,
    };
    u16::try_from(weight).unwrap_or(u16::MAX).max(1)
}

/// One TXT record for each key, split into strings of at most 255 bytes.
fn texts(meta: &StringMap) -> Vec<RData> {
    let view = meta.iter().map(|(key, value)| {
        match key.to_ascii_lowercase().starts_with(OMITTED_KEY_PREFIX) {
            true => value.clone(),
            false => attribute(key, value),
        }
    });
    let record = |text: String| {
        let parts: Vec<&[u8]> = match text.is_empty() {
            true => vec![b""],
            false => text.as_bytes().chunks(TEXT_BYTES).collect(),
        };
        // A text over 64 KiB fits into no DNS message.
        TXT::try_new(parts.into_iter()).ok().map(RData::TXT)
    };
    view.filter_map(record).collect()
}

/// The text of an attribute, as in RFC 1464: backquotes escape what would end or change the key.
fn attribute(key: &str, value: &str) -> String {
    let without_leading = key.trim_start_matches(' ');
    let name = without_leading.trim_end_matches(' ');
    let quoted_spaces = |count| "` ".repeat(count);
    let leading = quoted_spaces(key.len() - without_leading.len());
    let trailing = quoted_spaces(without_leading.len() - name.len());
    let (name, value) = (name.replace('`', "``").replace('=', "`="), value.replace('`', "``"));
    format!("{leading}{name}{trailing}={value}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;
    use uuid::Uuid;

    use super::*;
    use crate::dns::DOMAIN;

    #[test]
    fn metadata_is_quoted_in_text_records() {
        for (key, value, expected) in [
            ("zone", "a = b", "zone=a = b"),
            ("a=b", "`c`", "a`=b=``c``"),
            (" a b  ", "", "` a b` ` ="),
        ] {
            assert_eq!(attribute(key, value), expected);
        }
    }

    fn template() -> PreparedQuery {
        let fields = json!({
            "ID": Uuid::nil(), "Name": "", "Session": "", "Token": "", "DNS": {},
            "Service": {"Service": "web"}, "Template": {"Type": "name_prefix_match"},
        });
        serde_json::from_value(fields).unwrap()
    }

    /// A row of one of a few nodes, services and prepared queries, some of which have the same
    /// address.
    fn any_row() -> impl Strategy<Value = DnsRow> {
        let name =
            |all: [&'static str; 3]| prop::sample::select(all.to_vec()).prop_map(str::to_owned);
        let address = || (1..4_u8).prop_map(|last| format!("10.0.0.{last}"));
        let node = (name(["a", "B", "bad name"]), address(), any::<bool>()).prop_map(
            |(name, address, is_server)| DnsRow::Node {
                node: ConsulNode { name, address, ..ConsulNode::default() },
                is_server,
            },
        );
        let health = prop::sample::select(vec![CheckStatus::Passing, CheckStatus::Critical]);
        let own_address = prop::option::of(address());
        let (node_name, id) = (name(["a", "B", "c"]), name(["1", "2", "3"]));
        let service = (node_name, id, name(["web", "Db", "x"]), own_address, health).prop_map(
            |(node, id, name, address, health)| {
                let address = address.unwrap_or_default();
                let service = ServiceInstance { id, name, address, ..ServiceInstance::default() };
                DnsRow::Service { node, service, health }
            },
        );
        let instances = prop::collection::vec((name(["a", "B", "c"]), name(["1", "2", "3"])), 0..4);
        let (id, prefix) = (name(["1", "2", "3"]), name(["", "q", "long"]));
        let query = (id, prefix, instances, any::<bool>()).prop_map(
            |(id, prefix, instances, is_template)| {
                DnsRow::Query(QueryRow {
                    name: format!("{prefix}{id}"),
                    id,
                    ttl_seconds: 0,
                    is_sorted: false,
                    instances,
                    ranks: Vec::new(),
                    template: is_template.then(|| Box::new(template())),
                    hidden: None,
                })
            },
        );
        prop_oneof![1 => node, 2 => service, 1 => query]
    }

    proptest! {
        #[test]
        fn incremental_updates_equal_a_full_rebuild(
            steps in prop::collection::vec(prop::collection::vec(any_row(), 0..8), 1..12),
        ) {
            let zone = ConsulZone::new(DOMAIN, "dc1").unwrap();
            let instances_of_queries = |table: &DnsTable| {
                let queries = ["1", "2", "3"].into_iter().filter_map(|id| table.query(id));
                queries.map(|query| table.instances_of_query(query, &zone)).collect::<Vec<_>>()
            };
            let mut table = DnsTable::default();
            for rows in steps {
                // The update must discard these.
                instances_of_queries(&table);
                let now = DnsRows::from(rows.into_iter().map(Arc::new).collect::<Vec<_>>());
                table.update(&now, &zone);
            }
            let mut rebuilt = DnsTable::default();
            rebuilt.update(&table.rows, &zone);
            prop_assert_eq!(instances_of_queries(&table), instances_of_queries(&rebuilt));
            prop_assert_eq!(table.nodes, rebuilt.nodes);
            prop_assert_eq!(table.servers, rebuilt.servers);
            prop_assert_eq!(table.services, rebuilt.services);
            prop_assert_eq!(table.by_address, rebuilt.by_address);
            prop_assert_eq!(table.query_ids, rebuilt.query_ids);
            prop_assert!(table.templates.keys().eq(rebuilt.templates.keys()));
        }
    }
}
