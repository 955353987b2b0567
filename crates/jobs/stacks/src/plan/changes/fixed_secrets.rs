//! Stops a catalog's app from starting with a password or key that anyone can read in the catalog.
//!
//! Pontoon doesn't replace such a value, because the app may need a certain format, or repeat the
//! value in a command or a signed token.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::is_from_catalog;
use pontoon_docker_types::app::AppService;
use pontoon_stack_types::StackVersion;
use pontoon_stack_types::plan::DestructiveChange;

use super::databases::Settings;
use super::{Specs, Transition};
use crate::shared::lines::{cut, list};

const SECRET_ENDINGS: [&str; 10] = [
    "PASSWORD",
    "_PASS",
    "SECRET",
    "SECRET_KEY",
    "SECRET_KEY_BASE",
    "APP_KEY",
    "CREDS_KEY",
    "ENC_KEY",
    "ENCRYPTION_KEY",
    "MASTER_KEY",
];
/// Only the stack reaches these. Publishing one of them has its own check.
const DATABASE_WORDS: [&str; 12] = [
    "DB",
    "DATABASE",
    "POSTGRES",
    "POSTGRESQL",
    "PGPASSWORD",
    "MYSQL",
    "MARIADB",
    "MONGO",
    "REDIS",
    "VALKEY",
    "CLICKHOUSE",
    "SURREAL",
];
/// These hold a placeholder for an account elsewhere, which opens nothing here.
const PROVIDER_WORDS: [&str; 8] =
    ["SMTP", "MAIL", "MAILER", "EMAIL", "AWS", "STRIPE", "GITHUB", "CLIENT"];
/// The values of settings such as `ALLOW_EMPTY_PASSWORD`.
const SWITCHES: [&str; 9] = ["", "true", "false", "yes", "no", "on", "off", "0", "1"];
/// A shorter value of the user may be part of a fixed one by chance.
const OWN_PART_BYTES_MIN: usize = 8;

pub(super) fn find(
    transition: &Transition<'_>,
    before: &Specs<'_>,
    cache: &Cache,
) -> Option<DestructiveChange> {
    let Transition { new, desired, .. } = *transition;
    if !transition.is_new_to_users() || !new.origin.as_ref().is_some_and(is_from_catalog) {
        return None;
    }
    let variables = |spec: &AppService| {
        let all = spec.containers().flat_map(|it| Settings::of(it, desired, cache).variables);
        Vec::from_iter(all)
    };
    let running = BTreeSet::from_iter(before.values().flat_map(|spec| variables(spec)));
    let wanted = BTreeSet::from_iter(desired.services.iter().flat_map(|it| variables(&it.spec)));

    let of_databases = wanted.iter().filter(|(name, _)| has_word(name, &DATABASE_WORDS));
    let of_databases = BTreeSet::from_iter(of_databases.map(|(_, value)| value));
    // Odoo, for example, gets the password of its database as PASSWORD.
    let fixed = wanted.difference(&running).filter(|(name, value)| {
        let is_of_database = of_databases.contains(value) && !has_word(name, &["ADMIN"]);
        is_secret(name, value) && !is_of_database && !is_own(value, new)
    });
    let names = BTreeSet::from_iter(fixed.map(|(name, _)| cut(name)));

    (!names.is_empty()).then(|| {
        let message = format!(
            "the template has fixed values for {}, which anyone can look up. Set your own with \
             --env NAME=VALUE. If a value is written in the template's Compose file, deploy an \
             edited copy of that file instead",
            list(&names)
        );
        DestructiveChange::new("template-secrets".to_owned(), message)
    })
}

fn has_word(name: &str, words: &[&str]) -> bool {
    name.split('_').any(|word| words.iter().any(|it| it.eq_ignore_ascii_case(word)))
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_file = value.trim_start_matches('@').starts_with('/');
    SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending))
        && !has_word(&name, &DATABASE_WORDS)
        && !has_word(&name, &PROVIDER_WORDS)
        && !SWITCHES.iter().any(|it| it.eq_ignore_ascii_case(value))
        && !is_file
}

/// Whether the user has passed the value or a part of it, or Pontoon has generated that.
fn is_own(value: &str, version: &StackVersion) -> bool {
    let mut own = version.variables.values();
    own.any(|own| own == value || (own.len() >= OWN_PART_BYTES_MIN && value.contains(own.as_str())))
}
