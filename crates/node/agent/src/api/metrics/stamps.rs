//! Gives series the time of their sample. With the time of the scrape, rates would swing unless
//! scrapes kept step with the samples. The encoder has no time stamps, so they are added to its text.

use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_metrics::series::{self, Family, Labels, Output};

/// The times of the series so far, in their order. Series without one must come last.
#[derive(Default)]
pub(super) struct Stamps(Mutex<Vec<Timestamp>>);

impl Stamps {
    /// Adds a series to the family.
    pub(super) fn add(
        &self,
        family: &mut Family<'_>,
        labels: &Labels<'_>,
        value: f64,
        at: Timestamp,
    ) {
        family.add(labels, value);
        self.0.lock().push(at);
    }
}

/// The text of what `write` writes.
pub(super) fn text(write: impl Fn(&Stamps, &mut Output<'_>) + Send + Sync + 'static) -> String {
    let stamps = Arc::new(Stamps::default());
    let shared = stamps.clone();
    let plain = series::text(move |out| write(&shared, out));
    let times = stamps.0.lock();
    let mut text = String::with_capacity(plain.len() + times.len() * 14);
    let mut times = times.iter();
    // Line breaks in labels are escaped.
    for line in plain.split_terminator('\n') {
        text.push_str(line);
        if !line.starts_with('#')
            && let Some(at) = times.next()
        {
            text.push(' ');
            text.push_str(&at.as_millisecond().to_string());
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_gets_its_own_time() {
        let text = text(|stamps, out| {
            for (name, second) in [("a", 1), ("b", 2)] {
                let at = Timestamp::from_second(second).unwrap();
                out.gauges(name, "Help.", |family| stamps.add(family, &[("x", "\n#")], 7.0, at));
            }
            out.gauge("c", "Help.", 8_u64);
        });
        let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(series, [r##"a{x="\n#"} 7 1000"##, r##"b{x="\n#"} 7 2000"##, "c 8"]);
    }
}
