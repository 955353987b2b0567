//! The progress of a build as text.

use std::collections::HashMap;

use crate::events::{BuildEvent, StepKind, StepOutcome};

/// Makes text of a build's events: the title of each step, and its output.
#[derive(Default)]
pub struct BuildLines {
    /// The title of each running step until it is shown, and whether the step is an instruction.
    titles: HashMap<u32, (String, bool)>,
    /// The title that [`Self::log_text`] has written without the end of its line.
    open: Option<String>,
}

impl BuildLines {
    /// The title of a step that has printed nothing yet.
    #[must_use]
    pub fn title(&self, step: u32) -> Option<&str> {
        self.titles.get(&step).map(|(title, _)| title.as_str())
    }

    /// What to add to a log, which has no spinner: it shows each instruction from its start.
    pub fn log_text(&mut self, event: &BuildEvent) -> String {
        let mut text = String::from_utf8_lossy(&self.text(event)).into_owned();
        let begun = match event {
            BuildEvent::Begin { step, kind: StepKind::Instruction { .. }, .. } => self.title(*step),
            _ => None,
        };
        let begun = begun.map(str::to_owned);
        text.extend(begun.clone());
        if text.is_empty() {
            return text;
        }

        match std::mem::replace(&mut self.open, begun) {
            Some(open) => {
                text.strip_prefix(&open).map_or_else(|| format!("\n{text}"), str::to_owned)
            }
            None => text,
        }
    }

    /// What to print for an event.
    pub fn text(&mut self, event: &BuildEvent) -> Vec<u8> {
        let title = match event {
            BuildEvent::Begin { step, text, kind } => {
                let title = match kind {
                    StepKind::Internal => Some((text.clone(), false)),
                    StepKind::Instruction { label, .. } => {
                        label.as_ref().map(|label| (format!("[{label}] {text}"), true))
                    }
                };
                let one_line = |(title, is_shown): (String, bool)| {
                    (title.replace(char::is_control, " "), is_shown)
                };
                self.titles.extend(title.map(|title| (*step, one_line(title))));
                None
            }
            BuildEvent::Output { step, .. } => self.titles.remove(step).map(|(title, _)| title),
            BuildEvent::End { step, outcome } => {
                let title = self.titles.remove(step).filter(|(_, is_instruction)| *is_instruction);
                let note = if *outcome == StepOutcome::Cached { " (cached)" } else { "" };
                title.map(|(title, _)| title + note)
            }
            BuildEvent::Transfer { .. } => None,
        };

        let mut text = title.map(|title| title + "\n").unwrap_or_default().into_bytes();
        if let BuildEvent::Output { bytes, .. } = event {
            text.extend_from_slice(bytes);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_has_each_instruction_once_and_from_its_start() {
        let begin = |step: u32| {
            let kind = StepKind::Instruction { position: (0, 0), label: Some(step.to_string()) };
            BuildEvent::Begin { step, text: "RUN".to_owned(), kind }
        };
        let events = [
            begin(1),
            BuildEvent::End { step: 1, outcome: StepOutcome::Cached },
            begin(2),
            BuildEvent::Output { step: 2, is_stderr: false, bytes: "hello\n".into() },
            BuildEvent::End { step: 2, outcome: StepOutcome::Done },
            begin(3),
        ];

        let mut lines = BuildLines::default();
        let log = String::from_iter(events.iter().map(|event| lines.log_text(event)));
        assert_eq!(log, "[1] RUN (cached)\n[2] RUN\nhello\n[3] RUN");
    }
}
