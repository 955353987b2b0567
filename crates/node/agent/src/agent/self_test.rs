//! Runs the [self-test](crate::self_test) at the start, after a change of the host's firewall and
//! on request, and turns its results into the node's problems. A failed test is repeated until it
//! passes.

use std::time::Duration;

use parking_lot::Mutex;
use pontoon_admin_types::cluster::self_test::{Check, SelfTest};
use pontoon_agent_network::BuildNetwork;
use pontoon_agent_state::{ProblemKind, ProblemMap};
use pontoon_backoff::Schedule;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::{Agent, AgentError};
use crate::self_test::containers::{ContainerResults, ContainerTest};
use crate::self_test::{DIRECTORY, dns};

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(60));
const OUTSIDE_BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(60));
/// The shortest interval between tests that firewall changes cause, after a test that has passed
/// and after one that has failed. On some hosts the rules change all the time.
const PAUSE_AFTER_SUCCESS: Duration = Duration::from_secs(10);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// How long a starting node waits for the first result before it reports that it's ready.
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a request waits for the pod network of a starting node, and for the result.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// This file exists once outside DNS has worked on this node.
const OUTSIDE_DNS_WORKED: &str = "outside-dns-worked";
/// Problems that keep new pods away already, and say more precisely why a pod doesn't start.
const KNOWN_CAUSES: [ProblemKind; 6] = [
    ProblemKind::Kernel,
    ProblemKind::Cgroups,
    ProblemKind::Network,
    ProblemKind::DiskUnwritable,
    ProblemKind::DiskPressure,
    ProblemKind::MemoryPressure,
];

/// Connects the self-test's task with those who wait for it.
#[derive(Default)]
pub(super) struct SelfTester {
    /// Whether a test has found out if the node can run pods.
    has_result: watch::Sender<bool>,
    /// The requests that wait for the next test.
    requests: Mutex<Vec<oneshot::Sender<ContainerResults>>>,
    requested: Notify,
}

impl Agent {
    /// Runs the self-test now.
    ///
    /// # Errors
    /// If the agent isn't running in a cluster.
    pub async fn self_test(&self) -> Result<SelfTest, AgentError> {
        let mut network_up = self.inner.networking.up();
        // Without the network, the test skips the checks that need it.
        drop(timeout(NETWORK_TIMEOUT, network_up.wait_for(|up| *up)).await);

        let (sender, receiver) = oneshot::channel();
        {
            let mut requests = self.inner.self_tester.requests.lock();
            requests.retain(|request| !request.is_closed());
            requests.push(sender);
        }
        self.inner.self_tester.requested.notify_one();

        let outside = dns::check_outside(&self.inner.config.network);
        let (containers, outside) = tokio::join!(timeout(REQUEST_TIMEOUT, receiver), outside);
        self.report_outside_dns(&outside).await;
        let containers = match containers {
            Ok(Ok(containers)) => containers,
            Ok(Err(_)) => return Err(AgentError::NotRunning),
            Err(_) => ContainerResults::timed_out(),
        };
        Ok(containers.with(outside))
    }

    /// The network by which a build step can reach the outside.
    pub async fn build_network(&self) -> BuildNetwork {
        self.inner.networking.build_network().await
    }

    /// Waits briefly for the first test, so that a node that can't run pods doesn't get any. The
    /// node's last status stays in force meanwhile, so a restart doesn't disturb its pods.
    pub(super) async fn wait_for_first_self_test(&self) {
        let mut has_result = self.inner.self_tester.has_result.subscribe();
        drop(timeout(FIRST_RESULT_TIMEOUT, has_result.wait_for(|has| *has)).await);
    }

    /// Runs until `shutdown`.
    pub(super) async fn test_repeatedly(self, shutdown: CancellationToken) {
        let outside = shutdown.run_until_cancelled(self.check_outside_dns());
        tokio::join!(self.test_containers(&shutdown), outside);
    }

    async fn test_containers(&self, shutdown: &CancellationToken) {
        let (networking, tester) = (&self.inner.networking, &self.inner.self_tester);
        let mut network_up = networking.up();
        let mut firewall = networking.firewall_changes();
        let mut backoff = BACKOFF.start();
        let mut last = None;
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tester.requested.notified() => {}
            _ = async { network_up.wait_for(|up| *up).await.is_ok() } => {}
        }
        loop {
            firewall.mark_unchanged();
            network_up.mark_unchanged();
            let requests = std::mem::take(&mut *tester.requests.lock());
            let results = self.run_containers(shutdown).await;
            if shutdown.is_cancelled() {
                return;
            }
            let has_failed = self.report(&results, last.as_ref());
            for request in requests {
                drop(request.send(results.clone()));
            }
            last = Some(results);

            if !has_failed {
                backoff.reset();
            }
            let pause = if has_failed { PAUSE_AFTER_FAILURE } else { PAUSE_AFTER_SUCCESS };
            let earliest = Instant::now() + pause;
            let changed = async {
                tokio::select! {
                    _ = firewall.changed() => {}
                    _ = network_up.changed() => {}
                }
                sleep_until(earliest).await;
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tester.requested.notified() => {}
                () = changed => {}
                () = sleep(backoff.next_exact_delay()), if has_failed => {}
            }
        }
    }

    async fn run_containers(&self, shutdown: &CancellationToken) -> ContainerResults {
        let test = ContainerTest {
            config: &self.inner.config,
            runtime: &self.inner.runtime,
            images: self.images(),
            networking: Some(&self.inner.networking),
        };
        let began = Instant::now();
        let results = Box::pin(test.run(shutdown.cancelled())).await;
        let milliseconds = began.elapsed().as_millis();
        match failures(&results).iter().find_map(|(_, failure)| *failure) {
            None => info!(milliseconds, "the self-test has passed"),
            Some(failure) => debug!(milliseconds, failure, "the self-test has failed"),
        }
        results
    }

    /// Updates the node's problems. Returns whether a check has failed.
    fn report(&self, results: &ContainerResults, last: Option<&ContainerResults>) -> bool {
        let problems = &self.inner.problems;
        for (kind, problem) in confirmed_problems(results, last, &problems.all()) {
            problems.set(kind, problem);
        }
        if results.pod.failure().is_none() || last.is_some() {
            self.inner.self_tester.has_result.send_replace(true);
        }
        failures(results).iter().any(|(_, failure)| failure.is_some())
    }

    /// Never returns.
    async fn check_outside_dns(&self) {
        let mut firewall = self.inner.networking.firewall_changes();
        let mut problems = self.inner.problems.subscribe();
        let mut backoff = OUTSIDE_BACKOFF.start_at(1);
        let mut has_failed = false;
        loop {
            firewall.mark_unchanged();
            let check = dns::check_outside(&self.inner.config.network).await;
            let had_failed = std::mem::replace(&mut has_failed, check.failure().is_some());
            // A single lost packet isn't a problem.
            if had_failed || !has_failed {
                self.report_outside_dns(&check).await;
            }
            if has_failed {
                sleep(backoff.next_delay()).await;
                continue;
            }

            backoff.reset();
            sleep(PAUSE_AFTER_SUCCESS).await;
            // A test on request may find the next failure.
            let is_reported = |all: &ProblemMap| all.contains_key(&ProblemKind::OutsideDns);
            tokio::select! {
                _ = firewall.changed() => {}
                _ = async { problems.wait_for(is_reported).await.is_ok() } => {}
            }
        }
    }

    /// A node where outside DNS has never worked is taken to be offline on purpose. `install` and
    /// `doctor` show the failure there, but it isn't a lasting problem.
    async fn report_outside_dns(&self, check: &Check) {
        let directory = self.inner.config.data_dir.join(DIRECTORY);
        let file = directory.join(OUTSIDE_DNS_WORKED);
        let has_worked = tokio::fs::try_exists(&file).await.unwrap_or(false);
        if check.failure().is_none() && !has_worked {
            let created = tokio::fs::create_dir_all(&directory).await;
            if let Err(error) = created.and(tokio::fs::write(&file, "").await) {
                warn!(path = %file.display(), %error, "cannot record the self-test's result");
            }
        }
        let problem = check.failure().filter(|_| has_worked).map(str::to_owned);
        self.inner.problems.set(ProblemKind::OutsideDns, problem);
    }
}

/// The failure of each check, with the kind of problem that it causes.
fn failures(results: &ContainerResults) -> [(ProblemKind, Option<&str>); 3] {
    [
        (ProblemKind::SelfTest, results.pod.failure()),
        (ProblemKind::Builds, results.build.failure()),
        (ProblemKind::ClusterDns, results.cluster_dns.failure()),
    ]
}

/// The self-test's problems after a test. A check has to fail twice in a row, because a firewall
/// may be reloading. A failure that one of the `known` problems explains isn't reported again.
fn confirmed_problems(
    results: &ContainerResults,
    last: Option<&ContainerResults>,
    known: &ProblemMap,
) -> [(ProblemKind, Option<String>); 3] {
    let is_known = |kinds: &[ProblemKind]| kinds.iter().any(|kind| known.contains_key(kind));
    let failed_before = last.map(failures);
    failures(results).map(|(kind, failure)| {
        let is_repeated =
            failed_before.iter().flatten().any(|(other, why)| *other == kind && why.is_some());
        let is_explained = is_known(&KNOWN_CAUSES)
            || (kind != ProblemKind::SelfTest && is_known(&[ProblemKind::Firewall]))
            || (kind == ProblemKind::ClusterDns && is_known(&[ProblemKind::Dns]));
        (kind, failure.filter(|_| is_repeated && !is_explained).map(str::to_owned))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(failed: &[ProblemKind]) -> ContainerResults {
        let check =
            |kind| if failed.contains(&kind) { Check::failed("why") } else { Check::ok("") };
        ContainerResults {
            pod: check(ProblemKind::SelfTest),
            build: check(ProblemKind::Builds),
            cluster_dns: check(ProblemKind::ClusterDns),
        }
    }

    #[test]
    fn a_problem_is_a_repeated_failure_without_a_known_cause() {
        use ProblemKind::{Builds, Cgroups, ClusterDns, Dns, Firewall, SelfTest};
        // The failures of the last test and of this one, the known problems, and the new ones.
        let cases: [[&[ProblemKind]; 4]; 7] = [
            [&[], &[SelfTest], &[], &[]],
            [&[SelfTest], &[SelfTest], &[], &[SelfTest]],
            [&[SelfTest], &[], &[SelfTest], &[]],
            [&[SelfTest], &[SelfTest], &[Cgroups], &[]],
            [&[SelfTest], &[SelfTest], &[Firewall], &[SelfTest]],
            [&[Builds], &[Builds, ClusterDns], &[], &[Builds]],
            [&[Builds, ClusterDns], &[Builds, ClusterDns], &[Dns], &[Builds]],
        ];
        for [last, now, known, expected] in cases {
            let known = known.iter().map(|kind| (*kind, String::new())).collect();
            let problems = confirmed_problems(&results(now), Some(&results(last)), &known);
            let raised = problems.into_iter().filter_map(|(kind, problem)| problem.map(|_| kind));
            assert_eq!(Vec::from_iter(raised), expected, "{last:?}, {now:?}, {known:?}");
        }
    }
}
