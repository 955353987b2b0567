//! Stops a deployment that would newly publish a database that anybody can log in to, or that asks
//! for point-in-time recovery in vain.

mod passwords;
#[cfg(test)]
mod tests;
mod weakness;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_database_engines::images::likely_engine;
use pontoon_database_engines::{ENGINES, Engine};
use pontoon_docker_types::app::{AppContainer, AppService};
use pontoon_model::docker::SECRET_PART_PREFIX;
use pontoon_stack_types::LABEL_PITR;
use pontoon_stack_types::plan::DestructiveChange;

use self::weakness::{ARGUMENTS, Weakness, weakness};
use super::{Specs, variables};
use crate::shared::lines::{LINES_MAX, cut};

/// What a container is started with, including the values that are kept in a Secret.
pub(super) struct Settings<'s> {
    image: &'s str,
    pub variables: BTreeMap<String, String>,
    /// The words of its command. Those of a shell script are split, too.
    words: Vec<String>,
}

impl<'s> Settings<'s> {
    pub(super) fn of(container: &'s AppContainer, desired: &DesiredStack, cache: &Cache) -> Self {
        let secret = container.variables_secret.as_ref();
        let hidden =
            secret.and_then(|name| variables::in_secret(name, desired, cache)).unwrap_or_default();
        let reveal = |text: &str| {
            let parts = hidden.iter().filter(|(name, _)| name.starts_with(SECRET_PART_PREFIX));
            parts.fold(text.to_owned(), |text, (name, value)| {
                text.replace(&format!("$({name})"), value)
            })
        };

        let config = &container.config;
        let mut variables = hidden.clone();
        let written = config.env.iter().filter_map(|line| line.split_once('='));
        variables.extend(written.map(|(name, value)| (name.to_owned(), reveal(value))));

        let mut texts =
            Vec::from_iter(config.command.iter().chain(&config.args).map(|it| reveal(it)));
        texts.extend(ARGUMENTS.iter().filter_map(|name| variables.get(*name).cloned()));
        let words = texts.iter().flat_map(|text| text.split_whitespace());
        let words = words.map(|word| word.trim_matches(['"', '\'']).to_owned()).collect();
        Self { image: &config.image, variables, words }
    }

    /// `None` if it is unset or empty.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Whether an option or a variable may make the database listen on this port.
    fn mentions_port(&self, port: u16) -> bool {
        let ports = self.variables.iter().filter(|(name, _)| name.contains("PORT"));
        let mut texts = ports.map(|(_, value)| value).chain(&self.words);
        texts.any(|text| text.rsplit('=').next().and_then(|it| it.parse().ok()) == Some(port))
    }

    fn listens_on_loopback(&self) -> bool {
        self.words.iter().any(|word| word.ends_with("127.0.0.1") || word.ends_with("localhost"))
    }
}

/// A TCP port that other machines can reach.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OpenPort {
    /// 0 if the cluster chooses it.
    pub published: u16,
    pub target: u16,
}

impl OpenPort {
    fn is_among(self, others: &BTreeSet<Self>) -> bool {
        others.iter().any(|other| match self.published {
            0 => other.target == self.target,
            published => other.published == published,
        })
    }
}

pub(super) fn open_ports(spec: &AppService) -> impl Iterator<Item = OpenPort> {
    let published =
        spec.endpoint.ports.iter().filter(|it| !it.protocol.eq_ignore_ascii_case("udp"));
    let bound = spec.bound_ports().filter(|it| it.protocol != "UDP" && !it.address.is_loopback());
    published
        .map(|port| OpenPort { published: port.published_port, target: port.target_port })
        .chain(bound.map(|port| OpenPort { published: port.port, target: port.target }))
}

/// The services that newly ask for point-in-time recovery, and can't have it.
pub(super) fn unusable_recovery(
    desired: &DesiredStack,
    before: &Specs<'_>,
) -> Vec<DestructiveChange> {
    // A PostgreSQL server has lost this label by now.
    let asks = |spec: &AppService| {
        spec.container.config.labels.get(LABEL_PITR).is_some_and(|value| value == "true")
    };
    let specs = desired.services.iter().map(|service| &service.spec).filter(|spec| asks(spec));
    let new = specs.filter(|spec| !before.get(spec.name.as_str()).is_some_and(|old| asks(old)));
    let change = |AppService { name, .. }: &AppService| {
        let message = format!(
            "{name} would have no point-in-time recovery, because it isn't a PostgreSQL server; \
             remove the label {LABEL_PITR}. For a custom PostgreSQL image, add the label \
             pontoon.io/backup-dump=postgres"
        );
        DestructiveChange::new(format!("pitr={name}"), message)
    };
    new.filter(|_| !desired.is_rollback && !desired.is_preview)
        .map(change)
        .take(LINES_MAX)
        .collect()
}

pub(super) fn newly_published(
    desired: &DesiredStack,
    before: &Specs<'_>,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let old_ports = BTreeSet::from_iter(before.values().flat_map(|spec| open_ports(spec)));
    let mut destructive_changes = Vec::new();
    for spec in desired.services.iter().map(|service| &service.spec) {
        let new_ports = Vec::from_iter(open_ports(spec).filter(|port| !port.is_among(&old_ports)));
        let joins_host_network = spec.uses_host_network()
            && !before.get(spec.name.as_str()).is_some_and(|old| old.uses_host_network());
        if new_ports.is_empty() && !joins_host_network {
            continue;
        }

        let exposure = Exposure { service: &spec.name, new_ports, joins_host_network };
        destructive_changes.extend(spec.containers().find_map(|container| {
            let settings = Settings::of(container, desired, cache);
            let by_image = likely_engine(settings.image);
            by_image.and_then(|engine| exposure.change(engine, true, &settings)).or_else(|| {
                ENGINES.iter().find_map(|engine| exposure.change(engine, false, &settings))
            })
        }));
    }
    destructive_changes.truncate(LINES_MAX);
    destructive_changes
}

/// What a deployment opens of one service.
struct Exposure<'e> {
    service: &'e str,
    new_ports: Vec<OpenPort>,
    joins_host_network: bool,
}

impl Exposure<'_> {
    fn change(
        &self,
        engine: &Engine,
        is_known_image: bool,
        settings: &Settings<'_>,
    ) -> Option<DestructiveChange> {
        let leads_to_database = |port: &&OpenPort| match is_known_image {
            true => engine.ports.contains(&port.target) || settings.mentions_port(port.target),
            false => engine.ports.first() == Some(&port.target),
        };
        let (place, remedy) = match self.new_ports.iter().find(leads_to_database) {
            Some(OpenPort { published: 0, .. }) => ("a published port".to_owned(), "the port"),
            Some(port) => (format!("port {}", port.published), "the port"),
            None if self.joins_host_network
                && is_known_image
                && !settings.listens_on_loopback() =>
            {
                ("its node's network".to_owned(), "`network_mode: host`")
            }
            None => return None,
        };

        let weakness = match weakness(&engine.authentication, settings)? {
            // Any program can listen on that port.
            Weakness::NoPassword if !is_known_image => return None,
            Weakness::NoPassword if engine.authentication.needs_option => {
                "it has no password, because its command lacks --requirepass".to_owned()
            }
            Weakness::NoPassword => "it has no password".to_owned(),
            Weakness::Disabled(name) => format!("{name} lets them log in without a password"),
            Weakness::Placeholder(name) => format!("{name} is a placeholder that is easy to guess"),
        };
        let service = cut(self.service);
        let message = format!(
            "{service} would open {} to other machines on {place}, and {weakness}. Set a strong \
             password, or remove {remedy}: the stack's other services don't need it, and you can \
             connect with `pontoon port-forward`",
            engine.title
        );
        Some(DestructiveChange::new(format!("database={service}"), message))
    }
}
