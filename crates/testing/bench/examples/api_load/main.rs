//! Load tests for this API server or kube-apiserver. Each client has its own HTTP/2 connection, and
//! sends the next request when it has read the response.
//!
//!     api_load prepare  ADDRESS CREDENTIALS    creates what the loads read and change
//!     api_load define   ADDRESS CREDENTIALS    after that, creates the custom kind
//!     api_load clear    ADDRESS CREDENTIALS    removes the managedFields of the prepared objects
//!     api_load watchers ADDRESS CREDENTIALS COUNT CHANGES
//!     api_load LOAD     ADDRESS CREDENTIALS CLIENTS SECONDS
//!
//! CREDENTIALS is a directory with `ca.pem`, `cert.pem` and `key.pem`. The load `get` reads a pod,
//! `list` 500 pods, `update` replaces a ConfigMap, and `create` creates a pod. `update-custom` and
//! `create-custom` write custom objects. Each load prints one line of results.

mod client;
mod custom;
mod watchers;

use std::path::Path;
use std::time::{Duration, Instant};

use hyper::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use client::{JSON, LoadClient, LoadedServer, Res};

/// The number of pods and of ConfigMaps that `prepare` creates.
const OBJECTS: u64 = 500;
/// They are in this namespace. `create` uses another one, so that lists keep their length.
const PREPARED: &str = "/api/v1/namespaces/prepared";
const NEW_PODS: &str = "/api/v1/namespaces/default/pods";
/// The node of the pods is only an object, so that nobody schedules or runs them.
const NODE: &str = "only-an-object";

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "labels": { "app": "load" } },
        "spec": {
            "nodeName": NODE,
            "tolerations": [{ "operator": "Exists" }],
            "automountServiceAccountToken": false,
            "containers": [{ "name": "main", "image": "none.invalid/none:1" }],
        },
    })
}

fn config_map(name: &str, value: u64) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name },
        "data": { "value": value.to_string(), "filling": "x".repeat(200) },
    })
}

async fn prepare(server: &LoadedServer) -> Res<()> {
    let mut client = server.connect().await?;
    let node = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": NODE } });
    let name = PREPARED.rsplit('/').next();
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
    let mut objects =
        vec![("/api/v1/nodes".to_owned(), node), ("/api/v1/namespaces".to_owned(), namespace)];
    for number in 0..OBJECTS {
        let name = format!("o{number}");
        objects.push((format!("{PREPARED}/pods"), pod(&name)));
        objects.push((format!("{PREPARED}/configmaps"), config_map(&name, number)));
    }
    for (path, object) in objects {
        client.change(Method::POST, &path, JSON, &object).await?;
    }
    Ok(())
}

/// One empty entry removes all, and the API server records no new ones until the object is applied.
async fn clear(server: &LoadedServer) -> Res<()> {
    let mut client = server.connect().await?;
    let patch = json!({ "metadata": { "managedFields": [{}] } });
    for number in 0..OBJECTS {
        for resource in ["pods", "configmaps"] {
            let path = format!("{PREPARED}/{resource}/o{number}");
            client.change(Method::PATCH, &path, "application/merge-patch+json", &patch).await?;
        }
    }
    Ok(())
}

/// What the clients do.
#[derive(Clone, Copy)]
enum LoadKind {
    Get,
    List,
    Update,
    Create,
    UpdateCustom,
    CreateCustom,
}

impl LoadKind {
    fn parse(name: &str) -> Option<LoadKind> {
        Some(match name {
            "get" => LoadKind::Get,
            "list" => LoadKind::List,
            "update" => LoadKind::Update,
            "create" => LoadKind::Create,
            "update-custom" => LoadKind::UpdateCustom,
            "create-custom" => LoadKind::CreateCustom,
            _ => return None,
        })
    }

    /// Sends one request. `number` is different for each. `written` is kept for the client's next.
    async fn send(self, client: &mut LoadClient, number: u64, written: &mut Value) -> Res<bool> {
        let new_name = || format!("new-{}-{number}", std::process::id());
        let object = format!("o{}", number % OBJECTS);
        let (method, path, body) = match self {
            LoadKind::Get => (Method::GET, format!("{PREPARED}/pods/{object}"), Value::Null),
            LoadKind::List => (Method::GET, format!("{PREPARED}/pods"), Value::Null),
            LoadKind::Update => {
                let path = format!("{PREPARED}/configmaps/{object}");
                (Method::PUT, path, config_map(&object, number))
            }
            LoadKind::Create => (Method::POST, NEW_PODS.to_owned(), pod(&new_name())),
            LoadKind::UpdateCustom => return custom::update(client, written, &new_name()).await,
            LoadKind::CreateCustom => return custom::create(client, &new_name()).await,
        };
        let (status, _) = client.send(method, &path, JSON, &body).await?;
        Ok(status.is_success())
    }
}

/// The latencies of the successful requests of one client, and the number of failed ones.
async fn run_client(
    kind: LoadKind,
    mut client: LoadClient,
    first: u64,
    step: u64,
    end: Instant,
) -> Res<(Vec<Duration>, u64)> {
    let (mut latencies, mut errors) = (Vec::new(), 0);
    let (mut number, mut written) = (first, Value::Null);
    loop {
        let sent_at = Instant::now();
        if sent_at >= end {
            return Ok((latencies, errors));
        }
        if kind.send(&mut client, number, &mut written).await? {
            latencies.push(sent_at.elapsed());
        } else {
            errors += 1;
        }
        number += step;
    }
}

/// Runs a load, and prints its results.
async fn run(kind: LoadKind, server: &LoadedServer, clients: u64, duration: Duration) -> Res<()> {
    let mut connected = Vec::new();
    for _ in 0..clients {
        connected.push(server.connect().await?);
    }
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for (first, client) in (0..).zip(connected) {
        tasks.spawn(run_client(kind, client, first, clients, start + duration));
    }
    let (mut latencies, mut errors) = (Vec::new(), 0);
    while let Some(result) = tasks.join_next().await {
        let (of_client, errors_of_client) = result??;
        latencies.extend(of_client);
        errors += errors_of_client;
    }
    let elapsed = start.elapsed();
    latencies.sort_unstable();
    let percentile = |percent: usize| {
        let last = latencies.len().saturating_sub(1);
        latencies.get(last * percent / 100).map_or(0, Duration::as_micros)
    };
    println!(
        "clients={clients} ops={} errs={errors} ops_s={:.1} p50_us={} p99_us={}",
        latencies.len(),
        latencies.len() as f64 / elapsed.as_secs_f64(),
        percentile(50),
        percentile(99)
    );
    Ok(())
}

#[tokio::main]
async fn main() -> Res<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let usage =
        "usage: api_load prepare|define|clear|watchers|LOAD ADDRESS CREDENTIALS [NUMBER NUMBER]";
    let [name, address, credentials, numbers @ ..] = args.as_slice() else {
        return Err(usage.into());
    };
    let server = LoadedServer::new(address, Path::new(credentials))?;
    match (*name, numbers) {
        ("prepare", []) => prepare(&server).await,
        ("clear", []) => clear(&server).await,
        ("define", []) => custom::define(&server).await,
        ("watchers", [count, changes]) => {
            watchers::run(&server, count.parse()?, changes.parse()?).await
        }
        (name, [clients, seconds]) => {
            let kind = LoadKind::parse(name).ok_or(usage)?;
            let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
            run(kind, &server, clients.parse()?, duration).await
        }
        _ => Err(usage.into()),
    }
}
