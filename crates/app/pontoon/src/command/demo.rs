//! `pontoon demo`: runs an application on three local machines, kills one and shows the recovery.

mod app;
mod dashboard;
mod site;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures::future::try_join_all;
use pontoon_admin_types::cluster::membership::{
    InitParameters, JoinParameters, JoinToken, JoinTokenParameters,
};
use pontoon_admin_types::cluster::nodes::{NodeList, Role};
use pontoon_machine::{Machine, MachineError, MachineSize, Machines};
use pontoon_model::conditions;
use pontoon_model::pod_state::PodConditionType;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::machine;
use crate::cli::{self, Global, OutputFormat};
use crate::client::DaemonClient;
use machine::progress;

/// The names of the machines.
const NAMES: [&str; 3] = ["demo-a", "demo-b", "demo-c"];
const REPLICAS: usize = 6;
/// The timeout of each step, long enough for slow computers.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the demo. With `once` it exits afterwards.
///
/// # Errors
/// When a step fails. The machines are removed in any case.
pub(super) async fn run(global: &Global, options: &cli::Demo) -> anyhow::Result<ExitCode> {
    if matches!(global.output, OutputFormat::Json | OutputFormat::Yaml) {
        bail!(
            "the demo prints text only; to check the result in a script, run it with --once and \
             use the exit code"
        );
    }
    if global.data_dir != Path::new(cli::DATA_DIR) {
        bail!("the demo uses a temporary directory: omit --data-dir ($PONTOON_DATA_DIR)");
    }
    let temp_dir = DemoDirectory::new()?;
    let mut demo_global = global.clone();
    demo_global.data_dir = temp_dir.0.clone();
    let machines = machine::open(&demo_global)?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut wait_for_signal = async || {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {}, _ = hangup.recv() => {} }
    };
    // `None` if a signal interrupts it.
    let result = tokio::select! {
        result = show_demo(&machines, &demo_global.data_dir, options.once) => Some(result),
        () = wait_for_signal() => None,
    };
    if matches!(result, Some(Ok(()))) && !options.once {
        wait_for_signal().await;
        progress("");
    }
    progress("removing the machines …");
    if let Err(error) = remove_all(|name| machines.remove(name)).await {
        // It has the records of the remaining machines, which still run.
        let data_dir = temp_dir.keep();
        let again = format!("pontoon --data-dir {} machine rm --all", data_dir.display());
        return Err(error.context(format!(
            "some demo machines were not removed; run `{again}` to remove them"
        )));
    }
    progress("removed all machines");
    match result {
        Some(result) => result.map(|()| ExitCode::SUCCESS),
        None if options.once => bail!("the demo was interrupted"),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Removes the machines that exist, also after one that cannot be removed.
///
/// # Errors
/// That of the first machine that remains.
async fn remove_all<F: Future<Output = Result<(), MachineError>>>(
    remove: impl Fn(&'static str) -> F,
) -> anyhow::Result<()> {
    let mut result = Ok(());
    for name in NAMES {
        match remove(name).await {
            Ok(()) | Err(MachineError::NotFound(_)) => {}
            Err(error) => result = result.and(Err(error.into())),
        }
    }
    result
}

/// Creates the cluster, runs the application and kills a machine. With `once`, this is all;
/// otherwise the cluster stays, and the user gets commands to try.
async fn show_demo(machines: &Machines, data_dir: &Path, once: bool) -> anyhow::Result<()> {
    let started = Instant::now();
    progress("creating three machines …");
    let no_daemon_options: [String; 0] = [];
    for name in NAMES {
        machines.create(name, &no_daemon_options, MachineSize::default()).await?;
    }
    let running_machines = try_join_all(NAMES.map(|name| machine::start(machines, name))).await?;
    create_cluster(&running_machines).await?;
    let first = DaemonClient::new(&running_machines[0].run_dir());
    wait_for("three nodes are ready", || ready_nodes(&first), |n| *n == NAMES.len()).await?;
    progress(&format!(
        "started a cluster of three managers in {:.1} s",
        started.elapsed().as_secs_f64()
    ));
    deploy(&first).await?;
    check_load_balancing(&first).await?;
    check_site(&running_machines).await?;
    dashboard::invite(&running_machines[0], once).await?;
    kill_one(machines, &running_machines).await?;
    check_site(&running_machines[..2]).await?;
    if !once {
        print_next_steps(data_dir, &running_machines[0]);
    }
    Ok(())
}

/// Creates a cluster on the first machine. The others join it as managers.
async fn create_cluster(machines: &[Machine]) -> anyhow::Result<()> {
    let first = DaemonClient::new(&machines[0].run_dir());
    let init = InitParameters { advertise_addr: None, cluster_cidr: None, service_cidr: None };
    first.post("/pontoon/v1/init", &json!(init)).await.context("create the cluster")?;
    let request = JoinTokenParameters { role: Role::Manager, rotate: false, ttl: None };
    let JoinToken { token, address, .. } =
        first.post_as("/pontoon/v1/join-token", &request).await?.known;
    let body =
        json!(JoinParameters { token: Some(token), manager: address, ..JoinParameters::default() });
    for other in &machines[1..] {
        let response = DaemonClient::new(&other.run_dir()).post("/pontoon/v1/join", &body).await;
        response.with_context(|| format!("join {} to the cluster", other.name))?;
    }
    Ok(())
}

/// Runs the application, and prints where its pods are.
async fn deploy(client: &DaemonClient) -> anyhow::Result<()> {
    let started = Instant::now();
    app::create(client).await?;
    progress(&format!("created deployment hello with {REPLICAS} replicas of {}", app::IMAGE));
    let pods =
        wait_for("six pods run", || ready_pods(client), |pods| pods.len() == REPLICAS).await?;
    progress(&format!("{REPLICAS} replicas run, {:.1} s later:", started.elapsed().as_secs_f64()));
    show_placement(&pods);
    Ok(())
}

/// Sends requests to the service from a pod, and checks that the replicas respond in turn.
async fn check_load_balancing(client: &DaemonClient) -> anyhow::Result<()> {
    let pods = ready_pods(client).await?;
    let (client_pod, _) = pods.first().context("no pod runs")?;
    let times = REPLICAS * 2;
    let send_requests = || async {
        let command = ["/pontoon", "hello", "get", "http://hello/", "--times", &times.to_string()]
            .map(str::to_owned);
        let output =
            pontoon_client::command::exec::capture(client, "default", client_pod, &command).await?;
        let names = output.lines().filter_map(|line| {
            Some(serde_json::from_str::<Value>(line).ok()?["pod"].as_str()?.to_owned())
        });
        anyhow::Ok(names.collect::<Vec<String>>())
    };
    // All replicas respond to the first requests, and then once more in the same order.
    let in_turn = |responders: &Vec<String>| {
        responders.len() == times
            && responders[..REPLICAS].iter().collect::<BTreeSet<_>>().len() == REPLICAS
            && responders[..REPLICAS] == responders[REPLICAS..]
    };
    let responders = wait_for("all replicas respond in turn", send_requests, in_turn).await?;
    progress(&format!(
        "{client_pod} sends {times} requests to http://hello/, and the replicas respond in turn:"
    ));
    for responder in &responders {
        progress(&format!("    {responder}"));
    }
    Ok(())
}

/// Requests the application by its host name at each of these machines.
async fn check_site(machines: &[Machine]) -> anyhow::Result<()> {
    progress(&format!(
        "you can reach https://{}/ from this computer through any node:",
        site::HOST
    ));
    for Machine { name, address, .. } in machines {
        let what = format!("{name} serves the site");
        let pod = wait_for(&what, || site::responding_pod(address.addr()), |_| true).await?;
        progress(&format!("    {name} at {}: {pod}", address.addr()));
    }
    Ok(())
}

/// Kills a machine, and measures the time until all replicas run again.
async fn kill_one(machines: &Machines, running_machines: &[Machine]) -> anyhow::Result<()> {
    let client = DaemonClient::new(&running_machines[0].run_dir());
    let killed = &running_machines[2].name;
    progress(&format!("power off: {killed} (simulating a power failure)"));
    machines.kill(killed).await?;
    let killed_at = Instant::now();
    let are_elsewhere = |pods: &Vec<(String, String)>| {
        pods.len() == REPLICAS && pods.iter().all(|(_, node)| node != killed)
    };
    let pods = wait_for("six pods run elsewhere", || ready_pods(&client), are_elsewhere).await?;
    progress(&format!(
        "{REPLICAS} replicas are running again {:.1} s after the power-off:",
        killed_at.elapsed().as_secs_f64()
    ));
    show_placement(&pods);
    check_load_balancing(&client).await
}

/// The line by which another shell finds this binary, if it needs one, as after `cargo demo`.
fn path_export() -> Option<String> {
    let binary = std::env::current_exe().ok()?;
    let directory = binary.parent()?;

    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_found = std::env::split_paths(&search_path).any(|entry| entry == directory);
    (!is_found).then(|| format!("export PATH=\"{}:$PATH\"\n    ", directory.display()))
}

fn print_next_steps(data_dir: &Path, first: &Machine) {
    let kubeconfig = first.data_dir().join("admin.kubeconfig");
    let export = path_export().unwrap_or_default();

    progress(&format!(
        "\nThe cluster stays up until you press Ctrl-C. Try these in another terminal:\n\n    \
         {export}pontoon --run-dir {run} ui\n    \
         curl -k --resolve {host}:443:{address} https://{host}/\n    \
         export KUBECONFIG={}\n    kubectl get pods -o wide\n    kubectl scale deployment hello --replicas=9\n    \
         pontoon --run-dir {run} members\n    pontoon --run-dir {run} ps -o wide\n    \
         pontoon --data-dir {data} machine ls\n    pontoon --data-dir {data} machine ssh {name} -- pontoon status\n    \
         pontoon --data-dir {data} machine start demo-c\n",
        kubeconfig.display(),
        run = first.run_dir().display(),
        data = data_dir.display(),
        name = first.name,
        host = site::HOST,
        address = first.address.addr(),
    ));
}

/// The names of the application's ready pods, with their nodes.
async fn ready_pods(client: &DaemonClient) -> anyhow::Result<Vec<(String, String)>> {
    let pods = client.get("/api/v1/namespaces/default/pods?labelSelector=app%3Dhello").await?;
    let is_ready = |pod: &&Value| {
        pod["metadata"]["deletionTimestamp"].is_null()
            && conditions::is_true(conditions::of_json(pod), PodConditionType::Ready)
    };
    let mut ready_pods: Vec<(String, String)> = pods["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_ready)
        .map(|pod| {
            (
                crate::output::text(&pod["metadata"]["name"]),
                crate::output::text(&pod["spec"]["nodeName"]),
            )
        })
        .collect();
    ready_pods.sort();
    Ok(ready_pods)
}

/// The number of ready nodes.
async fn ready_nodes(client: &DaemonClient) -> anyhow::Result<usize> {
    let nodes = client.get_as::<NodeList>("/pontoon/v1/nodes").await?;
    let ready = nodes.known.nodes.iter().filter(|node| node.status == "Ready");
    Ok(ready.count())
}

/// Prints the pods of each node. `pods` has their names with their nodes.
fn show_placement(pods: &[(String, String)]) {
    for node in pods.iter().map(|(_, node)| node).collect::<BTreeSet<_>>() {
        let pods_on_node = pods.iter().filter(|(_, n)| n == node).map(|(pod, _)| pod.as_str());
        progress(&format!("    {node}: {}", pods_on_node.collect::<Vec<_>>().join(" ")));
    }
}

/// Polls until the result meets a condition.
async fn wait_for<T, F: Future<Output = anyhow::Result<T>>>(
    what: &str,
    mut poll: impl FnMut() -> F,
    is_met: impl Fn(&T) -> bool,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut tick = tokio::time::interval(Duration::from_millis(50));
    let mut problem = "the condition was not met".to_owned();
    while Instant::now() < deadline {
        tick.tick().await;
        match poll().await {
            Ok(result) if is_met(&result) => return Ok(result),
            Ok(_) => "the condition was not met".clone_into(&mut problem),
            Err(error) => problem = format!("{error:#}"),
        }
    }
    bail!("timed out after {} s waiting until {what}: {problem}", STEP_TIMEOUT.as_secs())
}

/// A temporary directory for the demo's machines.
struct DemoDirectory(PathBuf);

impl DemoDirectory {
    fn new() -> anyhow::Result<Self> {
        let dir = std::env::temp_dir().join(format!("pontoon-demo-{}", std::process::id()));
        std::fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        Ok(Self(dir))
    }

    /// Leaves the directory where it is.
    fn keep(self) -> PathBuf {
        let dir = self.0.clone();
        std::mem::forget(self);
        dir
    }
}

impl Drop for DemoDirectory {
    fn drop(&mut self) {
        // Errors were already reported by the removal of the machines.
        drop(std::fs::remove_dir_all(&self.0));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn a_machine_that_cannot_be_removed_does_not_keep_the_others() {
        let tried = RefCell::new(Vec::new());
        let remove = |name: &'static str| {
            tried.borrow_mut().push(name);
            std::future::ready(match name {
                "demo-a" => Err(MachineError::NotFound(name.to_owned())),
                "demo-b" => Err(MachineError::NotRoot),
                _ => Ok(()),
            })
        };
        let error = remove_all(remove).await.unwrap_err().to_string();
        assert_eq!(error, MachineError::NotRoot.to_string());
        assert_eq!(*tried.borrow(), NAMES);
    }

    #[test]
    fn the_records_of_remaining_machines_are_kept() {
        let directory = DemoDirectory::new().unwrap();
        let kept = directory.keep();
        assert!(kept.is_dir());
        std::fs::remove_dir(kept).unwrap();
    }
}
