//! Takes the values of variables out of a kept service's specification, for a Secret. The keys of
//! that Secret become variables of the container, and `$(NAME)` stands for one elsewhere.

use std::collections::BTreeMap;

use pontoon_model::docker::SECRET_PART_PREFIX;

use super::StackService;
use super::environment::{is_placeholder, literal};
use crate::fields::ComposeField;

/// Docker's clients take a Secret with this key for one of their secrets.
const DOCKER_KEY: &str = "data";
const KEY_BYTES_MAX: usize = 253;

/// The content of the Secret.
#[derive(Default)]
pub(crate) struct HiddenValues {
    pub is_on: bool,
    pub values: BTreeMap<String, String>,
    parts: usize,
}

impl HiddenValues {
    pub(super) fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }

    /// The line of a variable in the specification, if it needs one. `template` is the text in the
    /// file: Swarm's placeholders work there, and not in the values that it has got.
    pub(super) fn variable(&mut self, name: &str, value: &str, template: &str) -> Option<String> {
        let placeholders = placeholders(template);
        if placeholders.is_empty() && is_key(name) {
            self.values.insert(name.to_owned(), value.to_owned());
            return None;
        }

        let (mut line, mut rest) = (format!("{name}="), value);
        for placeholder in placeholders {
            if let Some((before, after)) = rest.split_once(placeholder) {
                line += &(self.part(before) + &literal(placeholder));
                rest = after;
            }
        }
        Some(line + &self.part(rest))
    }

    /// Hides those words of a command that the file does not have as they are.
    pub(crate) fn words(&mut self, field: &ComposeField<'_>, words: &mut [String]) {
        let items = field.items().unwrap_or_default();
        for (position, word) in words.iter_mut().enumerate() {
            let node = if field.node.text().is_some() {
                field
            } else {
                items.get(position).unwrap_or(field)
            }
            .node;
            let is_written = |template: &str| template.split_whitespace().any(|own| own == word);
            if self.is_on && node.place.template().is_some_and(|template| !is_written(template)) {
                *word = self.part(word);
            }
        }
    }

    /// Hides a whole value.
    pub(crate) fn value(&mut self, text: &str) -> String {
        if self.is_on { self.part(text) } else { text.to_owned() }
    }

    fn part(&mut self, text: &str) -> String {
        if text.is_empty() {
            return String::new();
        }
        self.parts += 1;
        let name = format!("{SECRET_PART_PREFIX}{}", self.parts);
        self.values.insert(name.clone(), text.to_owned());
        format!("$({name})")
    }
}

impl StackService {
    /// Also hides the values that the file writes directly in `environment`.
    pub(crate) fn hide_environment(&mut self, stays_visible: impl Fn(&str) -> bool) {
        let values = std::mem::take(&mut self.variables);
        let parts = values.keys().filter(|name| name.starts_with(SECRET_PART_PREFIX)).count();
        let mut hidden = HiddenValues { is_on: true, values, parts };
        let reference = format!("$({SECRET_PART_PREFIX}");
        let escaped_braces = literal("{{");

        let hide = |line: String| match line.split_once('=') {
            Some((name, text)) if !stays_visible(name) && !text.contains(&reference) => {
                let value = text.replace(&escaped_braces, "{{");
                hidden.variable(name, &value, &value)
            }
            _ => Some(line),
        };
        let lines = &mut self.spec.container.config.env;
        *lines = std::mem::take(lines).into_iter().filter_map(hide).collect();
        self.variables = hidden.values;
    }
}

/// Whether a variable can be a key of the Secret under its own name.
fn is_key(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    (1..=KEY_BYTES_MAX).contains(&name.len())
        && name.chars().all(is_allowed)
        && !name.starts_with('.')
        && !name.starts_with(SECRET_PART_PREFIX)
        && name != DOCKER_KEY
}

/// Swarm's placeholders in a text, with their braces.
fn placeholders(text: &str) -> Vec<&str> {
    let (mut found, mut rest) = (Vec::new(), text);
    while let Some(start) = rest.find("{{") {
        let Some(length) = rest[start..].find("}}") else { break };
        let (whole, after) = rest[start..].split_at(length + 2);
        found.extend(is_placeholder(&whole[2..]).then_some(whole));
        rest = after;
    }
    found
}
