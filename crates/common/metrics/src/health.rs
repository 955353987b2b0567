//! The results of health checks, as `/metrics/slis` of Kubernetes' components has them.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};

use crate::process;
use crate::series::Output;

/// The name of a check, such as `etcd`, and its type: `healthz`, `livez` or `readyz`.
type Check = (&'static str, &'static str);

#[derive(Clone, Copy, Debug, Default)]
struct Results {
    is_healthy: bool,
    successes: u64,
    errors: u64,
}

/// The health checks that clients have asked one server for.
#[derive(Debug, Default)]
pub struct HealthChecks(Mutex<BTreeMap<Check, Results>>);

impl HealthChecks {
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Check, Results>> {
        self.0.lock()
    }

    /// Counts one run of a check.
    pub fn record(&self, name: &'static str, kind: &'static str, is_healthy: bool) {
        let mut all = self.all();
        let results = all.entry((name, kind)).or_default();
        results.is_healthy = is_healthy;
        *(if is_healthy { &mut results.successes } else { &mut results.errors }) += 1;
    }

    /// Writes the series of the checks that have run.
    pub fn write(&self, out: &mut Output<'_>) {
        let all = self.all().clone();
        out.gauges("kubernetes_healthcheck", "Whether a check passed the last time.", |family| {
            for (&(name, kind), results) in &all {
                family.add(&[("name", name), ("type", kind)], results.is_healthy);
            }
        });
        out.counters("kubernetes_healthchecks_total", "The runs of a check.", |family| {
            for (&(name, kind), results) in &all {
                for (status, count) in [("error", results.errors), ("success", results.successes)] {
                    family.add(&[("name", name), ("status", status), ("type", kind)], count);
                }
            }
        });
        process::write_start_time(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series;

    #[test]
    fn a_check_has_its_last_result_and_counts_all() {
        let checks = HealthChecks::new();
        for is_healthy in [true, true, false] {
            checks.record("etcd", "readyz", is_healthy);
        }

        let text = series::text(move |out| checks.write(out));
        for line in [
            r#"kubernetes_healthcheck{name="etcd",type="readyz"} 0"#,
            r#"kubernetes_healthchecks_total{name="etcd",status="error",type="readyz"} 1"#,
            r#"kubernetes_healthchecks_total{name="etcd",status="success",type="readyz"} 2"#,
            "process_start_time_seconds ",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
