//! Imports services from a running Swarm, with their networks, configs and secrets. The Swarm is
//! only read. Objects that already exist here are not changed, so that an import can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use pontoon_docker_types::{CreateRequests, manifests};
use pontoon_http::percent::encode;
use serde_json::{Value, json};

use crate::engine::{DockerEngine, id};
use crate::error::{ComposeError, ComposeResult};
use crate::events::{StackEvent, StackReporter};
use crate::objects::STACK_LABEL;

const NETWORK: &str = "network";
const SECRET: &str = "secret";
const CONFIG: &str = "config";
const SERVICE: &str = "service";
/// The order in which objects are created.
const KINDS: [&str; 4] = [NETWORK, SECRET, CONFIG, SERVICE];
/// Networks that every cluster has.
const BUILT_IN: [&str; 4] = ["bridge", "host", "ingress", "none"];
/// The option with the VXLAN identifiers that the Swarm has chosen for a network.
const OPTION_VXLAN: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// The range of subnets that a Swarm chooses by default, and their length.
const DEFAULT_POOL: &str = "10.0.0.0/8";
const DEFAULT_SUBNET_SIZE: u64 = 24;
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// What to import.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// One stack; `None` for all services.
    pub stack: Option<String>,
    /// The contents of secrets by name, because the API does not return them.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Whether to only show what would be created.
    pub is_dry_run: bool,
}

/// Creates the objects of a Swarm in this cluster.
///
/// # Errors
/// If one of the two is not a manager, or something was left out. The events say what and why.
pub fn import<'i>(
    swarm: &'i DockerEngine,
    engine: &'i DockerEngine,
    options: &'i ImportOptions,
    report: &'i StackReporter<'i>,
) -> BoxFuture<'i, Result<(), ComposeError>> {
    Box::pin(async move {
        let source = SwarmSource::read(swarm, engine, options).await?;
        source.check_secrets(options)?;
        let mut here = BTreeSet::new();
        for kind in KINDS {
            for object in engine.list(&format!("/{kind}s"), &json!({})).await? {
                here.insert((kind, object_name(&object).to_owned()));
            }
        }
        let mut left = 0;
        for PlannedObject { kind, name, request, notices } in source.plan(options) {
            if here.contains(&(kind, name.clone())) {
                report(StackEvent::Done(format!("{kind} {name} already exists")));
                continue;
            }
            let request = request.and_then(|request| check(kind, request, &here));
            let created = match request {
                Ok(_) if options.is_dry_run => Ok(format!("would create {kind} {name}")),
                Ok(request) => {
                    let created = engine.post(&format!("/{kind}s/create"), &request).await;
                    created.map(|_| format!("created {kind} {name}")).map_err(|why| why.to_string())
                }
                Err(why) => Err(why),
            };
            match created {
                Ok(done) => {
                    report(StackEvent::Done(done));
                    for notice in notices {
                        report(StackEvent::Notice(format!("{kind} {name}: {notice}")));
                    }
                    here.insert((kind, name));
                }
                Err(why) => {
                    left += 1;
                    report(StackEvent::Notice(format!("left out {kind} {name}: {why}")));
                }
            }
        }
        match left {
            0 => Ok(()),
            _ => Err(ComposeError::new(format!(
                "the import is not complete ({left} left out): fix the problems above, then run \
                 the import again"
            ))),
        }
    })
}

/// The name of a network, or of an object with a specification.
fn object_name(object: &Value) -> &str {
    let name = object["Name"].as_str().or_else(|| object["Spec"]["Name"].as_str());
    name.unwrap_or_default()
}

/// An object to create, or the reason why that is not possible.
#[derive(Debug, PartialEq)]
struct PlannedObject {
    kind: &'static str,
    name: String,
    request: Result<Value, String>,
    /// What the user also has to do.
    notices: Vec<String>,
}

/// Checks that the cluster supports the options of a request, and has the objects to which it
/// refers.
fn check(
    kind: &str,
    request: Value,
    here: &BTreeSet<(&'static str, String)>,
) -> Result<Value, String> {
    let mut requests = CreateRequests::default();
    match kind {
        NETWORK => requests.networks.push(request.clone()),
        SERVICE => {
            let missing = references(&request).into_iter().find(|needed| !here.contains(needed));
            if let Some((kind, name)) = missing {
                return Err(format!("it needs the {kind} {name}"));
            }
            requests.services.push(request.clone());
        }
        SECRET => requests.secrets.push(request.clone()),
        _ => requests.configs.push(request.clone()),
    }
    manifests(&requests).map_err(|error| error.message)?;
    Ok(request)
}

/// The networks, secrets and configs that a service needs.
fn references(spec: &Value) -> Vec<(&'static str, String)> {
    let task = &spec["TaskTemplate"];
    let container = &task["ContainerSpec"];
    let mut references = Vec::new();
    for (kind, list, member) in [
        (NETWORK, &task["Networks"], "Target"),
        (SECRET, &container["Secrets"], "SecretName"),
        (CONFIG, &container["Configs"], "ConfigName"),
    ] {
        let names = list.as_array().into_iter().flatten().filter_map(|item| item[member].as_str());
        let names = names.filter(|name| kind != NETWORK || !BUILT_IN.contains(name));
        references.extend(names.map(|name| (kind, name.to_owned())));
    }
    references
}

/// The objects of a Swarm.
struct SwarmSource {
    /// The services to import. Their specifications have the names of networks instead of IDs.
    services: Vec<Value>,
    networks: Vec<Value>,
    secrets: Vec<Value>,
    configs: Vec<Value>,
    /// The ranges from which the Swarm chooses subnets, and their length.
    pools: Vec<Ipv4Net>,
    subnet_size: u64,
}

impl SwarmSource {
    async fn read(
        swarm: &DockerEngine,
        engine: &DockerEngine,
        options: &ImportOptions,
    ) -> ComposeResult<Self> {
        let info = swarm.get("/info").await?;
        let (here, there) = (engine.get("/info").await?, &info["Swarm"]);
        if there["ControlAvailable"] != json!(true) {
            let why = "the engine is not a Swarm manager; pass the socket of a manager";
            return Err(ComposeError::new(why));
        }
        let cluster = &there["Cluster"];
        if cluster["ID"].is_string() && cluster["ID"] == here["Swarm"]["Cluster"]["ID"] {
            return Err(ComposeError::new("the socket belongs to this cluster, not to a Swarm"));
        }
        let filter = match &options.stack {
            Some(stack) => json!({"label": [format!("{STACK_LABEL}={stack}")]}),
            None => json!({}),
        };
        let services = swarm.list("/services", &filter).await?;
        if services.is_empty() {
            let stack = options.stack.as_deref().unwrap_or_default();
            return Err(ComposeError::new(format!("the Swarm has no services {stack}").trim_end()));
        }
        let networks = swarm.list("/networks", &json!({"scope": ["swarm"]})).await?;
        let pools = cluster["DefaultAddrPool"].as_array().into_iter().flatten();
        let mut pools: Vec<Ipv4Net> =
            pools.filter_map(|pool| pool.as_str()?.parse().ok()).collect();
        if pools.is_empty() {
            pools.extend(DEFAULT_POOL.parse::<Ipv4Net>());
        }
        let mut source = Self {
            services,
            networks,
            secrets: swarm.list("/secrets", &json!({})).await?,
            configs: swarm.list("/configs", &json!({})).await?,
            pools,
            subnet_size: cluster["SubnetSize"].as_u64().unwrap_or(DEFAULT_SUBNET_SIZE),
        };
        source.name_networks(swarm).await?;
        Ok(source)
    }

    /// Checks that the Swarm has the secrets whose contents are given.
    fn check_secrets(&self, options: &ImportOptions) -> ComposeResult<()> {
        let is_known =
            |name: &String| self.secrets.iter().any(|secret| object_name(secret) == name);
        match options.secrets.keys().find(|name| !is_known(name)) {
            Some(name) => Err(ComposeError::new(format!(
                "--secret {name}: the Swarm has no secret with this name; run `docker secret ls` \
                 on the Swarm to list its secrets"
            ))),
            None => Ok(()),
        }
    }

    /// Replaces the ids of networks in the services by names.
    async fn name_networks(&mut self, swarm: &DockerEngine) -> ComposeResult<()> {
        let mut names: BTreeMap<String, String> = self
            .networks
            .iter()
            .map(|network| (id(network).to_owned(), object_name(network).to_owned()))
            .collect();
        for service in &mut self.services {
            let spec = &mut service["Spec"];
            // Old clients have sent the networks in this field.
            let former = spec.as_object_mut().and_then(|spec| spec.remove("Networks"));
            if let Some(former) = former.filter(|_| !spec["TaskTemplate"]["Networks"].is_array()) {
                spec["TaskTemplate"]["Networks"] = former;
            }
            let networks = spec.pointer_mut("/TaskTemplate/Networks").and_then(Value::as_array_mut);
            for network in networks.into_iter().flatten() {
                let target = network["Target"].as_str().unwrap_or_default().to_owned();
                if !names.contains_key(&target) {
                    // The list does not have the predefined networks of the nodes.
                    let path = format!("/networks/{}?scope=swarm", encode(&target));
                    let found = swarm.get(&path).await?;
                    names.insert(target.clone(), object_name(&found).to_owned());
                }
                network["Target"] = json!(names.get(&target));
            }
        }
        Ok(())
    }

    /// What to create, in this order.
    fn plan(&self, options: &ImportOptions) -> Vec<PlannedObject> {
        let services = self.services.iter().map(|service| service["Spec"].clone());
        let services: Vec<Value> = services.map(without_ids).collect();
        let used: BTreeSet<(&str, String)> = services.iter().flat_map(references).collect();
        let is_wanted = |kind: &'static str, object: &Value| {
            let labels =
                if kind == NETWORK { &object["Labels"] } else { &object["Spec"]["Labels"] };
            let stack = options.stack.as_ref();
            let is_part = stack.is_none_or(|stack| labels[STACK_LABEL] == json!(stack));
            is_part || used.contains(&(kind, object_name(object).to_owned()))
        };
        let mut plan = Vec::new();
        let mut add = |kind, name: &str, request, notices| {
            plan.push(PlannedObject { kind, name: name.to_owned(), request, notices });
        };
        let is_own = |network: &&Value| {
            network["Ingress"] != json!(true) && !BUILT_IN.contains(&object_name(network))
        };
        for network in self.networks.iter().filter(is_own) {
            if is_wanted(NETWORK, network) {
                add(NETWORK, object_name(network), Ok(self.network(network)), Vec::new());
            }
        }
        for secret in self.secrets.iter().filter(|secret| is_wanted(SECRET, secret)) {
            let name = object_name(secret);
            add(SECRET, name, secret_request(secret, options.secrets.get(name)), Vec::new());
        }
        for config in self.configs.iter().filter(|config| is_wanted(CONFIG, config)) {
            add(CONFIG, object_name(config), Ok(config["Spec"].clone()), Vec::new());
        }
        for spec in services {
            let (name, notices) =
                (spec["Name"].as_str().unwrap_or_default().to_owned(), notices(&spec));
            add(SERVICE, &name, Ok(spec), notices);
        }
        plan
    }

    /// The request for a network. If the Swarm has chosen the subnet itself, this cluster chooses
    /// another one.
    fn network(&self, network: &Value) -> Value {
        let mut request = JsonMembers::new();
        for member in ["Name", "Driver", "Internal", "Attachable", "EnableIPv6", "Labels"] {
            put(&mut request, member, network[member].clone());
        }
        let mut options = network["Options"].as_object().cloned().unwrap_or_default();
        options.remove(OPTION_VXLAN);
        put(&mut request, "Options", options);
        let ranges = network["IPAM"]["Config"].as_array().into_iter().flatten();
        let ranges: Vec<Value> = ranges.filter(|range| !self.is_chosen(range)).cloned().collect();
        if !ranges.is_empty() {
            request.insert("IPAM".to_owned(), json!({"Config": ranges}));
        }
        Value::Object(request)
    }

    fn is_chosen(&self, range: &Value) -> bool {
        let subnet = range["Subnet"].as_str().and_then(|text| text.parse::<Ipv4Net>().ok());
        subnet.is_some_and(|subnet| {
            u64::from(subnet.prefix_len()) == self.subnet_size
                && self.pools.iter().any(|pool| pool.contains(&subnet))
        })
    }
}

/// Removes the IDs of the Swarm's secrets and configs from a specification. This cluster finds them
/// by name.
fn without_ids(mut spec: Value) -> Value {
    for (list, member) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
        let files = spec.pointer_mut(&format!("/TaskTemplate/ContainerSpec/{list}"));
        for file in files.and_then(Value::as_array_mut).into_iter().flatten() {
            file[member] = json!("");
        }
    }
    spec
}

fn secret_request(secret: &Value, content: Option<&Vec<u8>>) -> Result<Value, String> {
    let name = object_name(secret);
    let Some(content) = content else {
        return Err(format!(
            "secret values can't be exported from a Swarm; copy the value from /run/secrets in a \
             container that uses it, and run the import again with --secret {name}=FILE"
        ));
    };
    let mut request = secret["Spec"].clone();
    request["Data"] = json!(STANDARD.encode(content));
    Ok(request)
}

/// Notices about what a service needs and an import does not copy.
fn notices(spec: &Value) -> Vec<String> {
    let task = &spec["TaskTemplate"];
    let texts = |list: &Value, member: Option<&str>| -> Vec<String> {
        let items = list.as_array().into_iter().flatten();
        let text =
            |item: &Value| member.map_or(item, |member| &item[member]).as_str().map(str::to_owned);
        items.filter_map(text).collect()
    };
    let mut notices = Vec::new();
    let constraints = texts(&task["Placement"]["Constraints"], None);
    for constraint in constraints {
        if constraint.starts_with("node.id") {
            notices.push(format!(
                "the constraint {constraint} uses a node ID from the old Swarm; update it for \
                 this cluster"
            ));
        } else if constraint.starts_with("node.labels") {
            notices.push(format!(
                "the constraint {constraint} uses node labels; add the same labels to this \
                 cluster's nodes"
            ));
        }
    }
    let mounts = &task["ContainerSpec"]["Mounts"];
    let volumes = mounts.as_array().into_iter().flatten().filter(|mount| mount["Type"] == "volume");
    for volume in volumes.filter_map(|mount| mount["Source"].as_str()) {
        notices.push(format!("the volume {volume} is empty here: copy its data from the Swarm"));
    }
    if texts(mounts, Some("Source")).iter().any(|source| source == DOCKER_SOCKET) {
        notices.push(format!(
            "while Docker is running on the node, {DOCKER_SOCKET} connects to the old Swarm \
             instead of this cluster"
        ));
    }
    notices
}

/// The members of a JSON object.
type JsonMembers = serde_json::Map<String, Value>;

/// Sets a member, unless the value is empty. Docker's clients also omit empty members.
fn put(members: &mut JsonMembers, name: &str, value: impl Into<Value>) {
    let value = value.into();
    let is_empty = match &value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    };
    if !is_empty {
        members.insert(name.to_owned(), value);
    }
}
