//! Judges whether the settings of a database give it a real password.

use pontoon_database_engines::Authentication;

use super::Settings;
use super::passwords::is_placeholder;

/// Variables that images append to the server's command.
pub(super) const ARGUMENTS: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];
const PASSWORD_OPTION: &str = "--requirepass";

pub(super) enum Weakness {
    NoPassword,
    /// The variable that turns authentication off.
    Disabled(&'static str),
    /// The variable or option that has the password.
    Placeholder(&'static str),
}

pub(super) fn weakness(rules: &Authentication, settings: &Settings<'_>) -> Option<Weakness> {
    let passwords = given_passwords(rules, settings);
    // An application user's password doesn't protect the user root.
    let has_root = rules.passwords.iter().any(|name| name.contains("ROOT"));
    let has_admin_password = passwords.iter().any(|(name, _)| !has_root || name.contains("ROOT"));
    let is_on = |(name, values): &&(&str, &[&str])| {
        let value = settings.variable(name).unwrap_or_default().to_ascii_lowercase();
        values.contains(&value.as_str()) && !(name.contains("ALLOW_EMPTY") && has_admin_password)
    };
    if let Some((name, _)) = rules.switches.iter().find(is_on) {
        return Some(Weakness::Disabled(name));
    }

    let is_name = |name: &str| {
        ["_USER", "_USERNAME", "_DB", "_DATABASE"].iter().any(|end| name.ends_with(end))
    };
    let names = settings.variables.iter().filter(|(name, _)| is_name(name));
    let names = Vec::from_iter(names.map(|(_, value)| value.as_str()));
    if let Some((name, _)) = passwords.iter().find(|(_, value)| is_placeholder(value, &names)) {
        return Some(Weakness::Placeholder(name));
    }
    let is_open =
        rules.is_open_by_default && passwords.is_empty() && !has_alternative(rules, settings);
    is_open.then_some(Weakness::NoPassword)
}

/// Each password, with the variable or option that has it.
fn given_passwords<'s>(
    rules: &Authentication,
    settings: &'s Settings<'_>,
) -> Vec<(&'static str, &'s str)> {
    let mut passwords = Vec::new();
    if !rules.needs_option || settings.image.contains("bitnami") {
        let given = |name: &&'static str| Some((*name, settings.variable(name)?));
        passwords.extend(rules.passwords.iter().filter_map(given));
    }
    if rules.needs_option {
        passwords.extend(option_password(settings).map(|value| (PASSWORD_OPTION, value)));
    }
    passwords
}

fn has_alternative(rules: &Authentication, settings: &Settings<'_>) -> bool {
    let has_option =
        |name: &str| settings.words.iter().any(|word| word.split('=').next() == Some(name));
    let is_indirect = |name: &&str| {
        ["_FILE", "_HASH"].iter().any(|end| settings.variable(&format!("{name}{end}")).is_some())
    };
    let has_config_file = settings.words.iter().any(|word| word.ends_with(".conf"));
    rules.alternatives.iter().any(|name| has_option(name) || settings.variable(name).is_some())
        || rules.passwords.iter().any(is_indirect)
        || (rules.needs_option && has_config_file)
}

/// The value of [`PASSWORD_OPTION`]. A shell script may take it from a variable.
fn option_password<'s>(settings: &'s Settings<'_>) -> Option<&'s str> {
    let mut words = settings.words.iter().skip_while(|word| !word.starts_with(PASSWORD_OPTION));
    let value = match words.next()?.split_once('=') {
        Some((_, value)) => value,
        None => words.next()?.as_str(),
    };
    let name = value.strip_prefix('$').map(|name| name.trim_matches(['$', '{', '}']));
    let value = name.and_then(|name| settings.variables.get(name)).map_or(value, String::as_str);
    Some(value).filter(|value| !value.is_empty() && !value.starts_with("--"))
}
