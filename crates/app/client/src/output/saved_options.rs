//! What a command has changed in the options that an earlier run saved.

use std::collections::BTreeMap;

/// Options by their long name, without the dashes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SavedOptions(BTreeMap<String, OptionValue>);

#[derive(Clone, PartialEq, Eq)]
enum OptionValue {
    Flag,
    Shown(String),
    /// A secret, or the content of a file.
    Hidden(String),
}

impl SavedOptions {
    pub fn add_flag(&mut self, name: &str, is_set: bool) {
        self.0.extend(is_set.then(|| (name.to_owned(), OptionValue::Flag)));
    }

    /// Adds to the option's list, if it already has a value.
    pub fn add_value(&mut self, name: &str, value: Option<impl ToString>) {
        let Some(value) = value.map(|value| value.to_string()) else { return };
        let list = match self.0.remove(name) {
            Some(OptionValue::Shown(earlier)) => format!("{earlier}, {value}"),
            _ => value,
        };
        self.0.insert(name.to_owned(), OptionValue::Shown(list));
    }

    /// Adds a value that is compared, but never printed.
    pub fn add_hidden(&mut self, name: &str, value: Option<&str>) {
        self.0.extend(value.map(|value| (name.to_owned(), OptionValue::Hidden(value.to_owned()))));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Prints on standard error how these options differ from the `earlier` ones, if they do.
    pub fn print_difference(&self, earlier: &Self) {
        self.difference(earlier).iter().for_each(|line| super::note(line));
    }

    fn difference(&self, earlier: &Self) -> Vec<String> {
        let (mut lines, mut kept) = (Vec::new(), Vec::new());
        for (name, value) in &self.0 {
            match (earlier.0.get(name), value) {
                (None, _) => lines.push(format!("added {}", describe(name, value))),
                (Some(old), _) if old == value => kept.push(format!("--{name}")),
                (Some(OptionValue::Shown(old)), OptionValue::Shown(new)) => {
                    lines.push(format!("changed --{name} from {old} to {new}"));
                }
                (Some(_), _) => lines.push(format!("changed --{name}")),
            }
        }
        let removed = earlier.0.iter().filter(|(name, _)| !self.0.contains_key(*name));
        lines.extend(removed.map(|(name, value)| format!("removed {}", describe(name, value))));

        if !lines.is_empty() && !kept.is_empty() {
            lines.push(format!("kept {}; to clear an option, use --reset", kept.join(", ")));
        }
        lines
    }
}

fn describe(name: &str, value: &OptionValue) -> String {
    match value {
        OptionValue::Shown(value) => format!("--{name} {value}"),
        OptionValue::Flag | OptionValue::Hidden(_) => format!("--{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_names_every_option_and_no_secret() {
        let mut earlier = SavedOptions::default();
        earlier.add_value("listen-addr", Some("10.0.0.1"));
        earlier.add_value("label", Some("a=1"));
        earlier.add_hidden("key-file", Some("old secret"));
        earlier.add_hidden("token-file", Some("secret"));
        let mut now = earlier.clone();
        assert!(now.difference(&earlier).is_empty());

        now.add_flag("docker-symlink", true);
        now.add_flag("no-apparmor", false);
        now.add_value("label", Some("b=2"));
        now.add_hidden("key-file", Some("new secret"));
        now.0.remove("token-file");
        assert_eq!(
            now.difference(&earlier),
            [
                "added --docker-symlink",
                "changed --key-file",
                "changed --label from a=1 to a=1, b=2",
                "removed --token-file",
                "kept --listen-addr; to clear an option, use --reset",
            ]
        );
    }
}
