//! The number of problems, for Prometheus.

use std::sync::Arc;
use std::time::Duration;

use pontoon_diagnosis::cause::Topic;
use pontoon_metrics::series::Output;

use crate::demand::Need;
use crate::problem::Severity;
use crate::problem_rows;
use crate::shared::SharedIndex;

/// Longer than any usual interval between two scrapes.
const LINGER: Duration = Duration::from_secs(360);

/// Writes nothing until the index is built, because a zero would be a false all-clear.
pub fn write_metrics(index: &Arc<SharedIndex>, out: &mut Output<'_>) {
    let tables = index.read(Need::Objects, LINGER).tables.borrow().clone();
    if tables.generation == 0 {
        return;
    }

    let problems = problem_rows::problems(&tables);
    out.gauges("pontoon_problems", "The problems that the cluster has now.", |family| {
        for topic in Topic::ALL.iter().copied() {
            let name: &str = topic.into();
            for (severity, label) in
                [(Severity::Warning, "warning"), (Severity::Failing, "failing")]
            {
                let own = problems.iter().filter(|problem| problem.topic == topic);
                let count = own.filter(|problem| problem.severity == severity).count();
                family.add(&[("topic", name), ("severity", label)], count);
            }
        }
    });
}
