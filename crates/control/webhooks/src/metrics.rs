//! The metrics of the calls of webhooks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_admission::Operation;
use pontoon_metrics::instruments::Durations;
use pontoon_metrics::registry::{self, Endpoint, Registration};
use pontoon_metrics::series::Output;

/// How many webhooks have their own series. Further ones are counted without a name.
const MAX_WEBHOOKS: usize = 200;

/// The phase of admission in which a webhook is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Mutating,
    Validating,
}

/// A call of an admission webhook that has ended.
pub(crate) struct EndedCall {
    pub(crate) phase: Phase,
    pub(crate) operation: Operation,
    pub(crate) duration: Duration,
    /// Whether the request was refused, by a denial or a failure.
    pub(crate) is_rejected: bool,
    /// Whether there was no valid answer.
    pub(crate) has_failed: bool,
}

#[derive(Default)]
struct WebhookCalls {
    /// By whether they were rejected, too.
    durations: BTreeMap<(Phase, Operation, bool), Durations>,
    failures: u64,
    is_failing: bool,
}

#[derive(Default)]
struct Calls {
    admission: BTreeMap<String, WebhookCalls>,
    /// By whether they were answered.
    conversion: BTreeMap<bool, Durations>,
}

pub(crate) struct Metrics {
    calls: Arc<Mutex<Calls>>,
    _registration: Registration,
}

impl Metrics {
    pub(crate) fn register() -> Self {
        let calls = Arc::<Mutex<Calls>>::default();
        let written = Arc::clone(&calls);
        let write = move |out: &mut Output<'_>| written.lock().write(out);
        Self { calls, _registration: registry::register(Endpoint::Manager, "webhooks", write) }
    }

    /// Counts a call, and returns whether it is the first of a row that fails.
    pub(crate) fn note_admission(&self, webhook: &str, call: &EndedCall) -> bool {
        let all = &mut self.calls.lock().admission;
        let name = if all.len() < MAX_WEBHOOKS || all.contains_key(webhook) { webhook } else { "" };
        let calls = all.entry(name.to_owned()).or_default();
        let labels = (call.phase, call.operation, call.is_rejected);
        calls.durations.entry(labels).or_default().observe(call.duration);
        calls.failures += u64::from(call.has_failed);
        !std::mem::replace(&mut calls.is_failing, call.has_failed) && call.has_failed
    }

    pub(crate) fn note_conversion(&self, duration: Duration, is_answered: bool) {
        self.calls.lock().conversion.entry(is_answered).or_default().observe(duration);
    }
}

impl Calls {
    fn write(&self, out: &mut Output<'_>) {
        if !self.admission.is_empty() {
            self.write_admission(out);
        }
        if !self.conversion.is_empty() {
            let name = "apiserver_conversion_webhook_duration_seconds";
            out.histograms(name, "How long conversion webhooks took.", |family| {
                for (is_answered, durations) in &self.conversion {
                    family.add(
                        &[("result", if *is_answered { "success" } else { "failure" })],
                        durations,
                    );
                }
            });
        }
    }

    fn write_admission(&self, out: &mut Output<'_>) {
        let name = "apiserver_admission_webhook_admission_duration_seconds";
        out.histograms(name, "How long admission webhooks took.", |family| {
            for (name, calls) in &self.admission {
                for ((phase, operation, is_rejected), durations) in &calls.durations {
                    let labels = [
                        ("name", name.as_str()),
                        ("type", if *phase == Phase::Mutating { "admit" } else { "validating" }),
                        ("operation", operation.name()),
                        ("rejected", if *is_rejected { "true" } else { "false" }),
                    ];
                    family.add(&labels, durations);
                }
            }
        });
        let help = "Calls of admission webhooks without a valid answer, whether ignored or not.";
        out.counters("pontoon_admission_webhook_failures_total", help, |family| {
            for (name, calls) in &self.admission {
                family.add(&[("name", name.as_str())], calls.failures);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_and_series_are_limited() {
        let metrics = Metrics::register();
        let note = |webhook: &str, has_failed| {
            let (phase, operation, duration) = (Phase::Mutating, Operation::Create, Duration::ZERO);
            metrics.note_admission(
                webhook,
                &EndedCall { phase, operation, duration, is_rejected: false, has_failed },
            )
        };
        assert_eq!(
            [true, true, false, true].map(|fails| note("a", fails)),
            [true, false, false, true]
        );
        (0..=MAX_WEBHOOKS).for_each(|i| _ = note(&i.to_string(), true));
        let text = pontoon_metrics::series::text(move |out| metrics.calls.lock().write(out));
        for line in [
            r#"_count{name="a",type="admit",operation="CREATE",rejected="false"} 4"#,
            r#"pontoon_admission_webhook_failures_total{name="a"} 3"#,
            r#"pontoon_admission_webhook_failures_total{name=""} 2"#,
        ] {
            assert!(text.contains(line), "{line}");
        }
    }
}
