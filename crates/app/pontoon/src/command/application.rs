//! `pontoon run` and `pontoon service rm`: creates and removes a Deployment with its Service and
//! Ingress.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use http::Method;
use k8s_openapi::api::core::v1::Pod;
use pontoon_http::percent::encode;
use pontoon_model::names::{ANNOTATION_ANY_PORT, ANNOTATION_CLIENT_ADDRESS, LABEL_DOCKER_STACK};
use pontoon_model::stack::StackName;
use pontoon_model::validate::name::{LABEL_MAX, dns_label, dns_label_1035};
use serde_json::{Value, json};

use super::application_wait::{self, Failure};
use super::resolver::Application;
use super::{application_ingress, pod_problem};
use crate::cli::{OutputFormat, PortMapping, RunOptions};
use crate::client::{DaemonClient, already_exists, is_not_found};
use crate::output;

/// The registry name of built-in images, which every node has.
const BUILT_IN: &str = "pontoon.local/";
/// The shortest pause between two checks whether a pod runs. Most run after less than 0.1 s.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause. Until then it is an eighth of the time since the start, and so the command
/// takes at most an eighth longer than the start.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The maximum number of checks: pulling a large image can take minutes. Not a timeout,
/// because a single check can take seconds during an election.
const CHECKS_MAX: usize = 6000;
/// The maximum number of checks for built-in images, which need no pull.
const CHECKS_MAX_BUILT_IN: usize = 40;
/// How often a pod's events are read, too, which takes another request.
const CHECKS_PER_EVENT_LOOKUP: usize = 40;

/// Creates a Deployment, a Service if there is a port, and an Ingress if there are hosts, and waits
/// until a pod runs or, on a terminal, until all of them work. If one is refused or the image
/// cannot be pulled, all are removed again.
///
/// # Errors
/// When the name is invalid, the server rejects one of them, or the application does not work.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: RunOptions,
) -> anyhow::Result<()> {
    check_name(&options)?;
    let namespace = encode(&options.namespace);
    let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
    let deployment = match client.post(&path, &deployment(&options)).await {
        Err(error) if already_exists(&error) => {
            let existing = client.get(&format!("{path}/{}", options.name)).await;
            return Err(exists(&options, &existing.unwrap_or_default()));
        }
        created => created?,
    };
    let mut created = json!({ "deployment": deployment });
    let replicas = if options.replicas == 1 { "replica" } else { "replicas" };
    let mut description = format!(
        "deployment {} with {} {replicas} of {}",
        options.name, options.replicas, options.image
    );
    if let Some(first) = ports(&options).first() {
        let path = format!("/api/v1/namespaces/{namespace}/services");
        created["service"] = match client.post(&path, &service(&options)).await {
            Ok(service) => service,
            Err(error) => {
                undo(client, &options, &created).await?;
                return Err(without_service(&options, error));
            }
        };
        description.push_str(&format!(", service {}:{}", options.name, first.port));
        let ports = created["service"]["spec"]["ports"].as_array().into_iter().flatten();
        let node_ports: Vec<String> =
            ports.filter_map(|port| Some(port["nodePort"].as_u64()?.to_string())).collect();
        if !node_ports.is_empty() {
            let word = if node_ports.len() == 1 { "port" } else { "ports" };
            description.push_str(&format!(" ({word} {} on every node)", node_ports.join(", ")));
        }
        if !options.host.is_empty() {
            match application_ingress::create(client, &options, first.port, &deployment).await {
                Ok(ingress) => created["ingress"] = ingress,
                Err(error) => return undo(client, &options, &created).await.and(Err(error)),
            }
            let urls = application_ingress::urls(&options);
            description.push_str(&format!(", at {}", urls.join(" and ")));
            created["urls"] = json!(urls);
        }
    }

    match wait(client, &options, &created).await {
        Ok(None) => {}
        Ok(Some(warning)) => created["warning"] = json!(warning),
        Err(Failure::Image(reason)) => {
            undo(client, &options, &created).await?;
            bail!("{} was not started: {reason}", options.name);
        }
        Err(Failure::Other(cause)) => {
            let (name, option) = (&options.name, namespace_option(&options));
            bail!(
                "{name} does not work: {cause}\nThe cluster keeps trying to start the app. Run \
                 `pontoon service rm {name}{option}` to remove {name}."
            );
        }
    }
    output::print_result(output, &created, &format!("created {description}"))
}

/// Waits for the objects in `created` as the options ask. Returns a warning, if there is one.
async fn wait(
    client: &DaemonClient,
    options: &RunOptions,
    created: &Value,
) -> Result<Option<String>, Failure> {
    if options.waiting.waits(std::io::stdout().is_terminal()) {
        return application_wait::until_it_works(client, options, created).await;
    }
    match wait_for_startup(client, options).await {
        ApplicationStartup::Running if options.host.is_empty() => Ok(None),
        ApplicationStartup::Running => {
            let ingress = application_ingress::get(client, options).await.unwrap_or_default();
            Ok(application_ingress::problems(&ingress).of_routes)
        }
        ApplicationStartup::Waiting(reason) => Ok(Some(reason)),
        ApplicationStartup::ImagePullFailed(reason) => Err(Failure::Image(reason)),
    }
}

/// Removes the objects that `created` has.
async fn undo(client: &DaemonClient, options: &RunOptions, created: &Value) -> anyhow::Result<()> {
    if created["ingress"].is_object() {
        application_ingress::remove(client, &options.namespace, &options.name).await?;
    }
    for (kind, path) in object_paths(&options.namespace, &options.name) {
        if created[kind].is_object() {
            client.call(Method::DELETE, &path, None).await?;
        }
    }
    Ok(())
}

/// Checks the name of an application. Only that of a Service must begin with a letter.
fn check_name(options: &RunOptions) -> anyhow::Result<()> {
    let name = &options.name;
    let check = if ports(options).is_empty() { dns_label } else { dns_label_1035 };
    ensure!(
        check(name).is_empty(),
        "invalid name {name:?}: use up to {LABEL_MAX} lowercase letters, digits and hyphens. The \
         name must start with a letter and can't end with a hyphen"
    );
    Ok(())
}

/// The error for a name that another Deployment has.
fn exists(options: &RunOptions, existing: &Value) -> anyhow::Error {
    let (name, option) = (&options.name, namespace_option(options));
    let container = &existing["spec"]["template"]["spec"]["containers"][0];
    if let Some(old) = container["image"].as_str().filter(|old| *old != options.image) {
        let (container, new) = (output::text(&container["name"]), &options.image);
        return anyhow!(
            "deployment {name:?} already exists, with the image {old}. To change the image, run \
             `kubectl set image deployment/{name}{option} {container}={new}`. To remove the app, \
             run `pontoon service rm {name}{option}`"
        );
    }

    let replicas = options.replicas;
    anyhow!(
        "deployment {name:?} already exists. To scale the app, run `kubectl scale deployment \
         {name}{option} --replicas {replicas}`. To start over, remove the app with `pontoon \
         service rm {name}{option}`"
    )
}

/// The error for an application whose Service the server has refused.
fn without_service(options: &RunOptions, error: anyhow::Error) -> anyhow::Error {
    let (name, option) = (&options.name, namespace_option(options));
    if already_exists(&error) {
        // `docker service rm` removes only the Deployment.
        return anyhow!(
            "{name} was not started: another service has this name. If you no longer need that \
             service, `pontoon service rm {name}{option}` removes it"
        );
    }
    // Most likely another service has the port.
    error.context(format!("{name} was not started"))
}

/// The option with which other commands find the application; empty for the namespace `default`.
fn namespace_option(options: &RunOptions) -> String {
    match options.namespace.as_str() {
        "default" => String::new(),
        namespace => format!(" -n {namespace}"),
    }
}

/// The state of a new application.
enum ApplicationStartup {
    Running,
    /// No pod runs yet, for this reason.
    Waiting(String),
    ImagePullFailed(String),
}

/// Waits until a pod runs or has a problem.
async fn wait_for_startup(client: &DaemonClient, options: &RunOptions) -> ApplicationStartup {
    if options.replicas == 0 {
        return ApplicationStartup::Running;
    }
    let selector = encode(&format!("app={}", options.name));
    let path =
        format!("/api/v1/namespaces/{}/pods?labelSelector={selector}", encode(&options.namespace));
    let is_built_in = options.image.starts_with(BUILT_IN);
    let (image, checks_max) = match is_built_in {
        true => ("the pods", CHECKS_MAX_BUILT_IN),
        false => (options.image.as_str(), CHECKS_MAX),
    };
    let _waiting = output::spinner(format!("waiting for {image} …"));
    let began = Instant::now();
    for check in 1..=checks_max {
        tokio::time::sleep((began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        // Ignore errors, for example during an election: the objects exist already.
        let Ok(list) = client.get(&path).await else { continue };
        let items = list["items"].as_array().into_iter().flatten();
        let pods = Vec::from_iter(items.filter_map(pod_problem::decode));
        if pods.iter().any(has_started) {
            return ApplicationStartup::Running;
        }
        if let Some(reason) = pods.iter().find_map(pod_problem::image_error) {
            return ApplicationStartup::ImagePullFailed(reason);
        }
        // If each pod has a problem, waiting longer does not help.
        let reasons: Vec<String> = pods.iter().filter_map(pod_problem::reason).collect();
        if !pods.is_empty() && reasons.len() == pods.len() {
            return ApplicationStartup::Waiting(format!("no pod runs yet: {}", reasons[0]));
        }
        if check % CHECKS_PER_EVENT_LOOKUP == 0
            && let Some(pod) = pods.first()
            && let Some(reason) = pod_problem::look_up_reason(client, pod).await
        {
            return ApplicationStartup::Waiting(format!("no pod runs yet: {reason}"));
        }
    }
    match is_built_in {
        // Without a pull and without a problem, it is about to run.
        true => ApplicationStartup::Running,
        false => ApplicationStartup::Waiting(
            "no pod runs yet; `pontoon ps` shows the state of the pods".to_owned(),
        ),
    }
}

/// Whether a container was ever started.
fn has_started(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|all| all.container_statuses.iter().flatten());
    containers.any(|container| {
        let state = container.state.as_ref();
        container.restart_count > 0
            || state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    })
}

/// The kinds and API paths of an application's objects.
fn object_paths(namespace: &str, name: &str) -> [(&'static str, String); 2] {
    let (namespace, name) = (encode(namespace), encode(name));
    [
        ("service", format!("/api/v1/namespaces/{namespace}/services/{name}")),
        ("deployment", format!("/apis/apps/v1/namespaces/{namespace}/deployments/{name}")),
    ]
}

/// Removes the applications with these names.
///
/// # Errors
/// At the first name that does not exist. Those before it are removed.
pub(super) async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    namespace: &str,
    names: &[String],
) -> anyhow::Result<()> {
    for name in names {
        let mut removed = Vec::new();
        if application_ingress::remove(client, namespace, name).await? {
            removed.push("ingress");
        }
        removed.extend(delete(client, name, object_paths(namespace, name)).await?);
        if removed.is_empty() {
            removed = remove_service(client, namespace, name).await?;
        }

        let result = json!({ "name": name, "removed": removed });
        output::print_result(output, &result, &format!("removed {name} ({})", removed.join(", ")))?;
    }
    Ok(())
}

/// Removes a service by its name in Docker, such as `shop_web`. Returns the kinds of its objects.
async fn remove_service(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Vec<&'static str>> {
    let found = Application::find(client, namespace, name).await?;
    if found.as_ref().is_some_and(|found| found.is_stack) {
        let stack = StackName::new(namespace, name).argument();
        bail!("{name} is a stack; `pontoon stack rm {stack}` removes it with all of its services");
    }
    let workload = found.and_then(|mut found| found.workloads.pop());
    let Some(workload) = workload.filter(|workload| workload.docker_name() == Some(name)) else {
        bail!("service {name:?} not found; see `pontoon service ls`");
    };

    let [service, _] = object_paths(namespace, workload.name());
    // By default, the pods of a Job outlive it.
    let path = format!("{}?propagationPolicy=Background", workload.path());
    let removed = delete(client, name, [service, (workload.resource.singular, path)]).await?;
    if workload.label(LABEL_DOCKER_STACK).is_some() {
        output::note(&format!(
            "the next deployment will recreate {name} unless you also remove the service from \
             your Compose file"
        ));
    }
    Ok(removed)
}

/// Deletes objects by their kinds and paths. Returns the kinds of those that existed.
async fn delete(
    client: &DaemonClient,
    name: &str,
    objects: [(&'static str, String); 2],
) -> anyhow::Result<Vec<&'static str>> {
    let mut removed = Vec::new();
    for (kind, path) in objects {
        match client.call(Method::DELETE, &path, None).await {
            Ok(_) => removed.push(kind),
            Err(error) if is_not_found(&error) => {}
            Err(error) => return Err(error.context(format!("remove the {kind} {name}"))),
        }
    }
    Ok(removed)
}

/// The manifest of the Deployment. Its containers get variables with the pod's name, IP and node.
fn deployment(options: &RunOptions) -> Value {
    let labels = json!({ "app": options.name });
    // The user's variables have precedence over ours.
    let is_given = |name: &str| options.env.iter().any(|(variable, _)| variable == name);
    let pod_variables =
        [("POD_NAME", "metadata.name"), ("POD_IP", "status.podIP"), ("NODE_NAME", "spec.nodeName")];
    let pod_variables = pod_variables.into_iter().filter(|(name, _)| !is_given(name));
    let user_variables =
        options.env.iter().map(|(name, value)| json!({ "name": name, "value": value }));
    let env: Vec<Value> = user_variables
        .chain(pod_variables.map(|(name, path)| field_variable(name, path)))
        .collect();
    let mut container = json!({ "name": options.name, "image": options.image, "env": env });
    if !options.args.is_empty() {
        container["args"] = json!(options.args);
    }
    let ports = ports(options);
    let container_port = |port: &PortMapping| {
        let PortMapping { container_port, protocol, .. } = port;
        json!({ "containerPort": container_port, "protocol": protocol })
    };
    if !ports.is_empty() {
        container["ports"] = ports.iter().map(container_port).collect();
    }
    if let Some(port) = ports.iter().find(|port| port.protocol == "TCP") {
        container["readinessProbe"] =
            json!({ "tcpSocket": { "port": port.container_port }, "periodSeconds": 1 });
    }
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": options.name, "labels": labels },
        "spec": {
            "replicas": options.replicas,
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": { "containers": [container] } },
        },
    })
}

/// An environment variable with the value of a pod's field.
fn field_variable(name: &str, path: &str) -> Value {
    json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } })
}

/// All ports of the service.
fn ports(options: &RunOptions) -> Vec<PortMapping> {
    options.port.iter().chain(&options.publish).cloned().collect()
}

/// The manifest of the Service.
fn service(options: &RunOptions) -> Value {
    let (ports, is_published) = (ports(options), !options.publish.is_empty());
    let port = |PortMapping { port, container_port, protocol }: &PortMapping| {
        let mut manifest =
            json!({ "port": port, "targetPort": container_port, "protocol": protocol });
        if ports.len() > 1 {
            manifest["name"] = json!(format!("{}-{port}", protocol.to_lowercase()));
        }
        if is_published {
            manifest["nodePort"] = json!(port);
        }
        manifest
    };
    let is_open = is_published || options.node_port;
    let mut service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": { "name": options.name, "labels": { "app": options.name } },
        "spec": {
            "type": if is_open { "NodePort" } else { "ClusterIP" },
            "selector": { "app": options.name },
            "ports": ports.iter().map(port).collect::<Vec<Value>>(),
        },
    });
    if is_published {
        // As for ports that `docker service create --publish` opens.
        service["metadata"]["annotations"] =
            json!({ ANNOTATION_ANY_PORT: "true", ANNOTATION_CLIENT_ADDRESS: "true" });
    }
    service
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, CliCommand, WaitOptions};

    #[test]
    fn variables_of_the_user_are_not_overridden() {
        let options = RunOptions {
            name: "web".to_owned(),
            image: "web:1".to_owned(),
            replicas: 1,
            port: None,
            publish: Vec::new(),
            node_port: false,
            host: Vec::new(),
            env: vec![("POD_NAME".to_owned(), "mine".to_owned())],
            namespace: "default".to_owned(),
            waiting: WaitOptions::default(),
            args: Vec::new(),
        };
        let manifest = deployment(&options);
        let env = &manifest["spec"]["template"]["spec"]["containers"][0]["env"];
        let variables = |name: &str| -> Vec<&Value> {
            env.as_array().unwrap().iter().filter(|e| e["name"] == name).collect()
        };
        assert_eq!(variables("POD_NAME"), [&json!({ "name": "POD_NAME", "value": "mine" })]);
        assert_eq!(variables("POD_IP").len(), 1);
    }

    fn options(words: &str) -> RunOptions {
        let words = ["pontoon", "run"].into_iter().chain(words.split(' '));
        match Cli::try_parse_from(words).unwrap().command {
            CliCommand::Run(options) => options,
            _ => panic!("another command"),
        }
    }

    #[test]
    fn options_override_whether_a_terminal_waits() {
        for (words, expected) in [
            ("a", [false, true]),
            ("a --wait", [true, true]),
            ("a --wait-timeout 5", [true, true]),
            ("a --no-wait", [false, false]),
        ] {
            let waiting = options(words).waiting;
            assert_eq!([false, true].map(|on_terminal| waiting.waits(on_terminal)), expected);
        }
    }

    #[test]
    fn another_image_gets_the_command_that_changes_it() {
        let existing = deployment(&options("web --image web:1"));
        let error = |words| exists(&options(words), &existing).to_string();
        let command = "`kubectl set image deployment/web -n shop web=web:2`";
        assert!(error("web --image web:2 -n shop").contains(command));
        assert!(error("web --image web:1").contains("`kubectl scale "));
    }

    #[test]
    fn names_are_those_of_containers_and_services() {
        for valid in ["hello", "7-zip", "a1 --port 80"] {
            check_name(&options(valid)).unwrap();
        }
        for invalid in ["Hello_World", "a.b", "web-", "7-zip --port 80", "7-zip --publish 80"] {
            let error = check_name(&options(invalid)).unwrap_err().to_string();
            assert!(error.starts_with("invalid name") && !error.contains("regex"), "{error}");
        }
    }

    #[test]
    fn hosts_are_dns_names_and_need_a_port() {
        let options = options("a --port 80 --host A.test --host *.b.test --host a.test");
        assert_eq!(application_ingress::urls(&options), ["https://a.test", "https://*.b.test"]);
        for wrong in [
            "--host a.test",
            "--host a.test --publish 80",
            "--port 80 --host https://a.test",
            "--port 80 --host 192.0.2.1",
        ] {
            let words = ["pontoon", "run", "a"].into_iter().chain(wrong.split(' '));
            assert!(Cli::try_parse_from(words).is_err(), "{wrong}");
        }
    }

    #[test]
    fn published_ports_are_those_of_the_nodes() {
        let options = options("dns -p 53:5353/udp --publish 53:5353");
        let manifest = service(&options);
        assert_eq!(manifest["spec"]["type"], "NodePort");
        assert_eq!(manifest["metadata"]["annotations"][ANNOTATION_ANY_PORT], "true");
        let ports = manifest["spec"]["ports"].as_array().unwrap();
        for (port, protocol) in ports.iter().zip(["UDP", "TCP"]) {
            assert_eq!(port["nodePort"], 53);
            assert_eq!(port["targetPort"], 5353);
            assert_eq!(port["protocol"], protocol);
        }
        let probe = &deployment(&options)["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(probe["readinessProbe"]["tcpSocket"]["port"], 5353);
    }
}
