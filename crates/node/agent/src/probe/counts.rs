//! Counts the runs of probes, for kubelet's `/metrics/probes`. The counts of a pod outlast the
//! restarts of its containers, and end with its worker.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_metrics::instruments::Durations;
use pontoon_metrics::process;
use pontoon_metrics::series::Output;

use super::action::ActionError;
use super::worker::ProbeResult;

/// The counts of all pods of the node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct ProbeCounts(Arc<Mutex<Vec<Weak<PodProbeCounts>>>>);

/// The counts of one pod.
pub(crate) struct PodProbeCounts {
    namespace: String,
    name: String,
    uid: String,
    /// By container, type of probe, and result.
    runs: Mutex<BTreeMap<(String, &'static str, &'static str), Durations>>,
}

/// The result of a probe that could not be run.
const UNKNOWN: &str = "unknown";

impl ProbeCounts {
    /// Adds a pod, until the result is dropped.
    pub(crate) fn add_pod(&self, pod: &Pod) -> Arc<PodProbeCounts> {
        let meta = &pod.metadata;
        let [namespace, name, uid] =
            [&meta.namespace, &meta.name, &meta.uid].map(|text| text.clone().unwrap_or_default());
        let counts = Arc::new(PodProbeCounts { namespace, name, uid, runs: Mutex::default() });

        let mut pods = self.0.lock();
        pods.retain(|pod| pod.strong_count() > 0);
        pods.push(Arc::downgrade(&counts));
        counts
    }

    /// Writes the metrics `prober_*`.
    pub(crate) fn write(&self, out: &mut Output<'_>) {
        let pods = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        let pods = Vec::from_iter(pods.iter().map(|pod| (pod, pod.runs.lock().clone())));
        // Durations have no uid, so a pod that still stops shares them with its successor.
        let mut durations: BTreeMap<_, Durations> = BTreeMap::new();

        out.counters("prober_probe_total", "The runs of a container's probe.", |family| {
            for (pod, runs) in &pods {
                for ((container, kind, result), runs) in runs {
                    let probe = [
                        ("container", container.as_str()),
                        ("namespace", pod.namespace.as_str()),
                        ("pod", pod.name.as_str()),
                        ("probe_type", *kind),
                    ];
                    let others = [("pod_uid", pod.uid.as_str()), ("result", *result)];
                    family.add(&[&probe[..], &others].concat(), runs.count());
                    if *result != UNKNOWN {
                        durations.entry(probe).or_default().add(runs);
                    }
                }
            }
        });
        out.histograms("prober_probe_duration_seconds", "How long a probe took.", |family| {
            durations.iter().for_each(|(probe, runs)| family.add(probe, runs));
        });
        process::write_start_time(out);
    }
}

impl PodProbeCounts {
    /// Counts a run of a container's probe.
    pub(crate) fn count(&self, container: &str, run: &ProbeResult) {
        let result = match run.problem {
            None => "successful",
            Some(ActionError::NotRun(_)) => UNKNOWN,
            Some(_) => "failed",
        };
        let key = (container.to_owned(), run.kind.name(), result);
        self.runs.lock().entry(key).or_default().observe(run.duration);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pontoon_metrics::series;
    use serde_json::json;

    use super::*;
    use crate::probe::timing::ProbeKind;

    #[test]
    fn runs_are_counted_by_result_until_the_pod_is_gone() {
        let counts = ProbeCounts::default();
        let [old, new] = ["1", "2"].map(|uid| {
            let pod = json!({"metadata": {"namespace": "shop", "name": "db-0", "uid": uid}});
            counts.add_pod(&serde_json::from_value(pod).unwrap())
        });
        let run = |problem| ProbeResult {
            kind: ProbeKind::Liveness,
            healthy: None,
            problem,
            duration: Duration::ZERO,
        };
        old.count("c", &run(None));
        new.count("c", &run(None));
        new.count("c", &run(Some(ActionError::NotRun(String::new()))));
        let text = || {
            let counts = counts.clone();
            series::text(move |out| counts.write(out))
        };

        let probe = r#"container="c",namespace="shop",pod="db-0",probe_type="Liveness""#;
        for line in [
            format!(r#"prober_probe_total{{{probe},pod_uid="1",result="successful"}} 1"#),
            format!(r#"prober_probe_total{{{probe},pod_uid="2",result="unknown"}} 1"#),
            format!("prober_probe_duration_seconds_count{{{probe}}} 2"),
        ] {
            assert!(text().contains(&line), "{line} in {}", text());
        }
        drop(old);
        assert!(!text().contains(r#"pod_uid="1""#));
    }
}
