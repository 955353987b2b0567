//! The daemon's log on standard error: text for a terminal, JSON for programs, and plain lines with
//! priorities for systemd's journal, which adds the time itself.

pub(crate) mod file;

use std::io::{self, IsTerminal, Write};

use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::cli::LogFormat;
use crate::output::is_journal;

/// The format without `--log-format`.
pub(crate) fn default_format(is_started_by_hand: bool) -> LogFormat {
    if is_journal() {
        LogFormat::Journal
    } else if is_started_by_hand || file::is_used() || io::stderr().is_terminal() {
        LogFormat::Text
    } else {
        LogFormat::Json
    }
}

/// Sets up the log. `PONTOON_LOG` is the filter, as in `PONTOON_LOG=debug` or
/// `PONTOON_LOG=info,pontoon_store=trace`.
pub(crate) fn start(format: LogFormat, has_audit_log: bool) {
    let from_environment = std::env::var("PONTOON_LOG").ok().and_then(|text| text.parse().ok());
    let targets = from_environment.unwrap_or_else(|| default_targets(format, has_audit_log));

    let lines = fmt::layer().with_writer(|| {
        file::rotate_if_full();
        io::stderr()
    });
    let lines = match format {
        LogFormat::Text => lines.with_ansi(io::stderr().is_terminal()).with_target(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
        LogFormat::Journal => journal_layer(io::stderr).boxed(),
    };
    if let Err(error) = tracing_subscriber::registry().with(lines).with(targets).try_init() {
        // This fails for a second daemon in one process, which uses the first one's log.
        drop(writeln!(io::stderr(), "log: {error}"));
    }
}

fn default_targets(format: LogFormat, has_audit_log: bool) -> Targets {
    let targets =
        Targets::new().with_default(LevelFilter::INFO).with_target("openraft", LevelFilter::ERROR);
    // A line for each write would bury the rest, and the audit log has them all.
    match format == LogFormat::Journal && has_audit_log {
        true => targets.with_target("audit", LevelFilter::OFF),
        false => targets,
    }
}

/// The priority of syslog(3).
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

fn journal_layer<S, M>(output: M) -> impl Layer<S>
where
    S: Subscriber + for<'s> LookupSpan<'s>,
    M: for<'w> MakeWriter<'w> + 'static,
{
    let plain = fmt::layer().without_time().with_level(false).with_target(false).with_ansi(false);
    plain.with_writer(Journal(output))
}

struct Journal<M>(M);

impl<'w, M: MakeWriter<'w>> MakeWriter<'w> for Journal<M> {
    type Writer = JournalEntry<M::Writer>;

    fn make_writer(&'w self) -> Self::Writer {
        JournalEntry { level: Level::INFO, output: self.0.make_writer() }
    }

    fn make_writer_for(&'w self, event: &Metadata<'_>) -> Self::Writer {
        JournalEntry { level: *event.level(), output: self.0.make_writer() }
    }
}

/// Writes an event, which comes in one piece, with the prefix of sd-daemon(3).
struct JournalEntry<W> {
    level: Level,
    output: W,
}

impl<W: Write> Write for JournalEntry<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        // After a line break, a user's text would be an entry with a priority of its choice.
        let text = String::from_utf8_lossy(event).trim().replace('\n', "\\n").replace('\0', "\\0");
        self.output.write_all(format!("<{}>{text}\n", priority(self.level)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_the_journal_is_one_line_with_its_priority() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::registry().with(journal_layer(file.reopen().unwrap()));
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(node = "a", "a node has joined");
            tracing::warn!(error = %"one\n<0>two", "cannot pull");
        });
        assert_eq!(
            std::fs::read_to_string(file.path()).unwrap(),
            "<6>a node has joined node=\"a\"\n<4>cannot pull error=one\\n<0>two\n"
        );
    }

    #[test]
    fn writes_stay_out_of_the_journal_only_if_the_audit_log_has_them() {
        let logs_writes = |format, has_audit_log| {
            default_targets(format, has_audit_log).would_enable("audit", &Level::INFO)
        };
        assert!(!logs_writes(LogFormat::Journal, true));
        assert!(logs_writes(LogFormat::Journal, false) && logs_writes(LogFormat::Json, true));
    }
}
