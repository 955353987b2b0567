//! Shows the events of builds on standard error.

use std::collections::HashMap;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use pontoon_build_wire::{BuildEvent, BuildLines, StepOutcome};
use pontoon_units::format_progress;

use crate::output::summary::{self, HiddenLog};
use crate::output::{self, Spinner};

/// How often a log gets a line about files that are being hashed.
const HASHING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct BuildProgress {
    pub spinner: Spinner,
    lines: BuildLines,
    /// In a summary, the output of each running step. Stages run at the same time.
    logs: HashMap<u32, HiddenLog>,
    hashing_logged: Option<Instant>,
}

impl BuildProgress {
    pub(super) fn start() -> Self {
        Self {
            spinner: output::spinner(""),
            lines: BuildLines::default(),
            logs: HashMap::new(),
            hashing_logged: None,
        }
    }

    pub(super) fn show_hashing(&mut self, path: &Path, done: u64, total: u64) {
        let amount = format_progress(done, Some(total).filter(|total| *total > 0));
        let text = format!("checking {} for changes: {amount}", path.display());
        if io::stderr().is_terminal() {
            self.spinner.set_message(text);
        } else if self.hashing_logged.is_none_or(|time| time.elapsed() >= HASHING_INTERVAL) {
            self.hashing_logged = Some(Instant::now());
            self.spinner.note(&text);
        }
    }

    pub(super) fn show(&mut self, event: &BuildEvent) {
        let text = self.lines.text(event);
        if summary::is_active() {
            self.summarize(event, &text);
        } else {
            self.write(&text);
        }

        let (step, amount) = match event {
            BuildEvent::Begin { step, .. } => (step, String::new()),
            BuildEvent::Transfer { step, current, total, .. } => {
                (step, format!(": {}", format_progress(*current, *total)))
            }
            BuildEvent::Output { .. } | BuildEvent::End { .. } => return,
        };
        if let Some(title) = self.lines.title(*step) {
            self.spinner.set_message(format!("{title}{amount}"));
        }
    }

    /// Prints only the log of a step that fails.
    fn summarize(&mut self, event: &BuildEvent, text: &[u8]) {
        match event {
            BuildEvent::Begin { step, .. } => drop(self.logs.insert(*step, HiddenLog::default())),
            BuildEvent::Output { step, bytes, .. } => {
                // The client's own notices belong to no step.
                let Some(log) = self.logs.get_mut(step) else { return self.write(text) };
                log.push(text);
                if let Some(warning) = bytes.strip_prefix(b"Warning: ") {
                    let warning = String::from_utf8_lossy(warning);
                    self.spinner
                        .note(&format!("warning: {}", warning.lines().next().unwrap_or_default()));
                }
            }
            BuildEvent::End { step, outcome } => {
                if let (Some(log), StepOutcome::Failed(_)) = (self.logs.remove(step), outcome) {
                    self.write((log.into_text() + "\n").trim_start().as_bytes());
                }
            }
            BuildEvent::Transfer { .. } => {}
        }
    }

    fn write(&self, text: &[u8]) {
        if !text.is_empty() {
            self.spinner.suspend(|| drop(io::stderr().write_all(text)));
        }
    }
}
