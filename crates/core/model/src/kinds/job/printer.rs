//! The columns of Jobs.

use jiff::Timestamp;
use serde_json::Value;

use crate::conditions::ConditionExt;
use crate::printer::value::{condition, integer, text};
use crate::printer::workload::{CONTAINERS, IMAGES, SELECTOR, with_template};
use crate::printer::{AGE, NAME, Printer, name, since, span, string};

pub(super) const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Status", "Whether the Job runs, is suspended or has ended."),
        string("Completions", "How many of the wanted pods have succeeded."),
        string("Duration", "Time from the start of the Job to its completion."),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    cells: |job, now| {
        let cells =
            vec![name(job), status(job).into(), completions(job).into(), duration(job, now).into()];
        with_template(cells, job, now)
    },
    row_conditions: |_| None,
};

fn status(job: &Value) -> &'static str {
    let is_true = |kind: &str| condition(job, kind).is_some_and(Value::is_true);
    if is_true("Complete") {
        "Complete"
    } else if is_true("Failed") {
        "Failed"
    } else if !text(job, "/metadata/deletionTimestamp").is_empty() {
        "Terminating"
    } else if is_true("Suspended") {
        "Suspended"
    } else if is_true("FailureTarget") {
        "FailureTarget"
    } else if is_true("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

/// `2/3`, or `0/1 of 4` if the first success of four pods is enough.
fn completions(job: &Value) -> String {
    let succeeded = integer(job, "/status/succeeded");
    if let Some(completions) = job.pointer("/spec/completions").and_then(Value::as_i64) {
        return format!("{succeeded}/{completions}");
    }
    match integer(job, "/spec/parallelism") {
        parallelism if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        _ => format!("{succeeded}/1"),
    }
}

fn duration(job: &Value, now: Timestamp) -> String {
    let (start, end) = (text(job, "/status/startTime"), text(job, "/status/completionTime"));
    match (start.parse::<Timestamp>(), end.parse::<Timestamp>()) {
        (Ok(start), Ok(end)) => span(end.as_second() - start.as_second()),
        (Ok(_), Err(_)) => since(start, now),
        (Err(_), _) => String::new(),
    }
}
