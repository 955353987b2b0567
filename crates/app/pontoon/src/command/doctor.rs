//! `pontoon doctor`: checks a server before it joins, and the paths between the members.

mod paths;

use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use pontoon_admin_types::cluster::self_test::{Check, CheckResult, SelfTest};
use pontoon_admin_types::cluster::status::Status;
use pontoon_agent::self_test::without_daemon;
use pontoon_client::terminal::interrupted;
use pontoon_config::{ClusterPorts, Ports};
use pontoon_diagnosis::words::clause;
use pontoon_join::doctor::{self, DoctorOptions, Finding, JoinTarget, Verdict};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::install::installed_directories;
use super::secret;
use crate::cli::{self, Global};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, text};

/// The exit code that shells use for Ctrl-C.
const INTERRUPTED: i32 = 130;
const RECOVERY_SECONDS: u32 = 8;

/// Prints the checks. The exit code says whether one has failed.
///
/// # Errors
/// Without root or a token.
pub(super) async fn run(
    global: &Global,
    client: &DaemonClient,
    options: cli::DoctorOptions,
) -> anyhow::Result<ExitCode> {
    if !rustix::process::geteuid().is_root() {
        bail!("only root can read the firewall: run `sudo pontoon doctor`");
    }
    let join = match (options.join, &options.token_file) {
        (None, _) => None,
        (Some((Some(token), manager)), None) => Some(JoinTarget { token, manager }),
        (Some((None, manager)), Some(file)) => {
            Some(JoinTarget { token: secret::read(file)?, manager })
        }
        (Some(_), _) => {
            bail!(
                "specify exactly one join token: use either --join TOKEN@HOST, or --join HOST \
                 with --token-file"
            )
        }
    };
    let (ports, defaults) = (options.ports, ClusterPorts::default());
    let status = client.get_as::<Status>("/pontoon/v1/status").await.unwrap_or_default().known;
    let options = DoctorOptions {
        data_dir: std::path::absolute(installed_directories(global).data_dir)?,
        ports: Ports {
            manager: ports.manager_port,
            gossip: ports.gossip_port,
            node_api: ports.node_api_port,
        },
        tunnel_port: options.tunnel_port,
        cluster_ports: ClusterPorts {
            kube: ports.kube_port.unwrap_or(defaults.kube),
            vxlan: ports.vxlan_port.unwrap_or(defaults.vxlan),
        },
        cluster_cidr: status.cluster_cidr.as_ref().and_then(|range| range.parse().ok()),
        is_member: status.cluster.is_some(),
        clock_fault: status.clock.clone(),
        tunnel: status.tunnel.get().cloned(),
        join,
    };
    let spinner = output::spinner("checking");
    let data_dir = options.data_dir.clone();
    let (mut findings, tested) =
        tokio::join!(doctor::examine(options), self_test(client, &data_dir));
    findings.extend(self_test_findings(&tested));
    let survey = paths::survey(client, &status).await;
    findings.extend(paths::findings(&survey));
    let status = match findings.iter().any(has_failed) {
        true => status,
        false => after_recovery(client, status).await,
    };
    findings.extend(problems(&status));
    drop(spinner);

    let mut checks = json!(findings);
    paths::attach(&mut checks, &survey);
    output::print(global.output, &checks, |_| table(&findings))?;
    paths::print(global.output, &survey)?;

    Ok(if findings.iter().any(has_failed) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn has_failed(finding: &Finding) -> bool {
    finding.result == Verdict::Failed
}

/// A problem ends a few seconds after its fix. If every check passes, this gives it time to end.
async fn after_recovery(client: &DaemonClient, mut status: Status) -> Status {
    for _ in 0..RECOVERY_SECONDS {
        if !problems(&status).any(|problem| has_failed(&problem)) {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Ok(newer) = client.get_as::<Status>("/pontoon/v1/status").await else { break };
        status = newer.known;
    }
    status
}

/// Asks the daemon to run its self-test. If the server isn't in a cluster, or the daemon is
/// stopped, runs the test in this process.
pub(super) async fn self_test(client: &DaemonClient, data_dir: &Path) -> SelfTest {
    let error = match client.post_as::<SelfTest>("/pontoon/v1/self-test", &json!({})).await {
        Ok(result) => return result.known,
        Err(error) => error,
    };
    let status = client.get_as::<Status>("/pontoon/v1/status").await.unwrap_or_default().known;
    // A test in this process could pass although the member's agent can't start a pod.
    if status.cluster.is_some() {
        let detail = format!("the daemon couldn't run a test pod ({error:#}); check its log");
        return SelfTest { pod: Check::failed(detail), ..SelfTest::default() };
    }
    Box::pin(test_in_this_process(data_dir)).await
}

/// The test's containers would outlive this process, so a signal first lets it clean up.
async fn test_in_this_process(data_dir: &Path) -> SelfTest {
    let stop = CancellationToken::new();
    let mut test = pin!(without_daemon(data_dir, &stop));
    tokio::select! {
        biased;
        () = ending_signal() => {
            stop.cancel();
            test.await;
            std::process::exit(INTERRUPTED)
        }
        result = &mut test => {
            // The signals' default action cannot be restored.
            tokio::spawn(async {
                ending_signal().await;
                std::process::exit(INTERRUPTED)
            });
            result
        }
    }
}

/// Waits for Ctrl-C, SIGTERM or the end of an ssh session.
async fn ending_signal() {
    let hangup = async { signal(SignalKind::hangup()).ok()?.recv().await };
    tokio::select! {
        () = interrupted() => {}
        Some(()) = hangup => {}
    }
}

/// A node works without builds and without outside DNS, so those are only warnings.
fn self_test_findings(test: &SelfTest) -> impl Iterator<Item = Finding> {
    test.checks().into_iter().map(|(name, check)| {
        let is_optional =
            std::ptr::eq(check, &test.build) || std::ptr::eq(check, &test.outside_dns);
        let result = match check.result {
            CheckResult::Ok => Verdict::Ok,
            CheckResult::Skipped => Verdict::Skipped,
            CheckResult::Failed if is_optional => Verdict::Warning,
            CheckResult::Failed => Verdict::Failed,
        };
        Finding { check: name.to_owned(), result, detail: check.detail.clone() }
    })
}

/// What the daemon knows to be wrong with the nodes and their network, apart from the paths.
fn problems(status: &Status) -> impl Iterator<Item = Finding> {
    status.network_problems.iter().flatten().map(|problem| Finding {
        check: "problem".to_owned(),
        result: if problem.severity == "failing" { Verdict::Failed } else { Verdict::Warning },
        detail: format!("{}: {}", problem.subject, clause(&problem.cause)),
    })
}

fn table(findings: &[Finding]) -> TextTable {
    let mut table = TextTable::new(&["CHECK", "RESULT", "DETAIL"]);
    for finding in findings {
        table.row(vec![
            finding.check.clone(),
            text(&json!(finding.result)),
            finding.detail.clone(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_keeps_its_severity() {
        let status = json!({"networkProblems": [{"severity": "failing"}, {"severity": "warning"}]});
        let status = serde_json::from_value(status).unwrap();
        let results = Vec::from_iter(problems(&status).map(|finding| finding.result));
        assert_eq!(results, [Verdict::Failed, Verdict::Warning]);
    }
}
