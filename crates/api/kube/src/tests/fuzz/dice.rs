//! Random choices, and random text from the grammar in `testdata/fuzz`.
//!
//! | notation | meaning |
//! |---|---|
//! | `name = a \| 3* b \| _` | a rule: `a`, three times as often `b`, or nothing |
//! | `name := a \| b` | a rule that can contain itself; deep inside, it is always `a` |
//! | `@name` | the text of a rule |
//! | `@"name` | the same as a JSON string |
//! | `@3<text>` | `texttexttext` |
//! | `@@` | `@` |

use std::collections::BTreeMap;
use std::sync::LazyLock;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

const MAX_NESTING: usize = 3;

struct Rule {
    choices: Vec<String>,
    nests: bool,
}

static RULES: LazyLock<BTreeMap<String, Rule>> = LazyLock::new(|| {
    let read = |name| {
        let path = format!("{}/testdata/fuzz/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).unwrap().replace("\n  |", " |")
    };
    let (text, mut rules) = (["values", "definitions", "expressions"].map(read), BTreeMap::new());
    let lines = text.iter().flat_map(|file| file.lines());
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, choices) = line.split_once("= ").unwrap();
        let choices = choices.split(" | ").flat_map(|choice| {
            let weighted = choice.split_once("* ").and_then(|(n, c)| Some((n.parse().ok()?, c)));
            let (weight, choice) = weighted.unwrap_or((1, choice));
            vec![if choice == "_" { String::new() } else { choice.to_owned() }; weight]
        });
        let rule = Rule { choices: choices.collect(), nests: name.ends_with(':') };
        let name = name.trim_end_matches([' ', ':']);
        assert!(rules.insert(name.to_owned(), rule).is_none(), "there are two rules {name}");
    }
    rules
});

/// The name of a rule, and a text that can stand for it.
pub(super) type Operand = (&'static str, String);

pub(super) struct Dice(StdRng);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0.random_range(0..end)
    }

    pub(super) fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub(super) fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    pub(super) fn has_rule(name: &str) -> bool {
        RULES.contains_key(name)
    }

    pub(super) fn text(&mut self, rule: &str) -> String {
        self.expand(rule, &[], 0)
    }

    pub(super) fn json(&mut self, rule: &str) -> Value {
        self.json_with(rule, &[])
    }

    pub(super) fn json_with(&mut self, rule: &str, operands: &[Operand]) -> Value {
        let text = self.expand(rule, operands, 0);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error} in {rule}: {text}"))
    }

    fn expand(&mut self, rule: &str, operands: &[Operand], nesting: usize) -> String {
        let fitting = Vec::from_iter(operands.iter().filter(|(name, _)| *name == rule));
        if !fitting.is_empty() && self.chance(30) {
            return self.pick(&fitting).1.clone();
        }
        let rule = RULES.get(rule).unwrap_or_else(|| panic!("there is no rule {rule}"));
        let (choices, nests) = (&rule.choices, rule.nests);
        let mut rest: &str = if nests && nesting >= MAX_NESTING {
            &choices[0]
        } else {
            self.pick::<String>(choices)
        };
        let (mut text, nesting) = (String::new(), nesting + usize::from(nests));
        while let Some((before, after)) = rest.split_once('@') {
            text += before;
            let is_quoted = after.starts_with('"');
            let after = &after[usize::from(is_quoted)..];
            let end = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let name;
            (name, rest) = after.split_at(end.unwrap_or(after.len()));
            text += &match name.parse() {
                Ok(count) => {
                    let repeated;
                    (repeated, rest) = rest[1..].split_once('>').unwrap();
                    repeated.repeat(count)
                }
                Err(_) if name.is_empty() => {
                    rest = &rest[1..];
                    "@".to_owned()
                }
                Err(_) if is_quoted => Value::from(self.expand(name, operands, 0)).to_string(),
                Err(_) => self.expand(name, operands, nesting),
            };
        }
        text + rest
    }
}
