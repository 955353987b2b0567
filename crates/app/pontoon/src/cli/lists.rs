//! Generates the lists of settings and alert topics in the manual, and checks that they are up to
//! date.

use std::{env, fs};

use pontoon_diagnosis::cause::Topic;
use pontoon_model::settings;

/// The command that rewrites the lists.
const UPDATE: &str = "PONTOON_UPDATE=1 cargo xtask test -p pontoon --lib cli::lists";

/// Checks the text between `<!-- generated: NAME -->` and `<!-- end -->` in a reference page.
fn check(page: &str, name: &str, expected: &str) {
    let path = format!("{}/../../../docs/reference/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).unwrap();
    let start = format!("<!-- generated: {name} -->\n");
    let (before, rest) = text.split_once(&start).unwrap();
    let (found, after) = rest.split_once("<!-- end -->").unwrap();
    let expected = format!("\n{expected}\n\n");

    if env::var_os("PONTOON_UPDATE").is_some_and(|value| value == "1") {
        fs::write(path, format!("{before}{start}{expected}<!-- end -->{after}")).unwrap();
    } else {
        assert!(found == expected, "the {name} in {page} are out of date; run `{UPDATE}`");
    }
}

#[test]
fn the_settings_are_up_to_date() {
    let lines = settings::ALL.map(|setting| match setting.default {
        "" => format!("- `{}`: {}", setting.name, setting.help),
        default => format!("- `{}` (`{default}`): {}", setting.name, setting.help),
    });
    check("settings.md", "settings", &lines.join("\n"));
}

#[test]
fn the_alert_topics_are_up_to_date() {
    let mut names = Vec::from_iter(Topic::ALL.iter().map(|topic| <&str>::from(*topic)));
    names.sort_unstable();
    check("alerts.md", "topics", &format!("`{}`", names.join("`, `")));
}
