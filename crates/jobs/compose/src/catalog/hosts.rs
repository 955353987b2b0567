//! Decides which domains an app has. Each becomes a variable: the first is the user's `--host`, and
//! the others default to its subdomains. So a template can never choose a domain by itself.

use std::collections::BTreeSet;

use pontoon_stack_types::previews::slug;

use super::config::{AppConfig, Domain, config_error};
use super::values::sole_reference;
use crate::error::ComposeResult;

/// Dokploy's generator of a random domain.
pub(super) const DOMAIN: &str = "domain";
const MAIN_DOMAIN: &str = "main_domain";
/// Words of a variable's name that don't belong in its subdomain.
const FILLER_WORDS: [&str; 5] = ["domain", "host", "hostname", "url", "subdomain"];
/// The size of all values and files, once their domains are replaced by variables.
const TEXT_BYTES_MAX: usize = 4 << 20;

pub(super) struct Host {
    /// The template's variable.
    pub variable: String,
    /// The subdomain that it gets unless it's the main domain.
    pub label: String,
}

pub(super) struct Route {
    pub variable: String,
    pub path: String,
    pub service: String,
    pub port: String,
}

#[derive(Default)]
pub(super) struct Sites {
    /// The main domain comes first. An app without routes has it too, since a value may use it.
    pub hosts: Vec<Host>,
    pub routes: Vec<Route>,
}

impl Sites {
    /// Takes the domains out of the configuration, and gives it a variable for each host.
    pub(super) fn take(config: &mut AppConfig) -> ComposeResult<Self> {
        let mut domains = std::mem::take(&mut config.domains);
        domains.sort_by_key(|domain| sole_reference(&domain.host) != Some(MAIN_DOMAIN));

        let mut sites = Self::default();
        let mut composed = Vec::new();
        for domain in domains {
            let path = domain.path.trim_end_matches('/').to_owned();
            let known = composed.iter().find(|(host, _)| *host == domain.host);
            let known = known.map(|(_, variable): &(String, String)| variable.clone());
            let mut variable = match known.or_else(|| sites.variable_of(&domain.host, config)) {
                Some(variable) => variable,
                None => {
                    let variable = sites.new_variable(&prefix_label(&domain.host), config);
                    composed.push((domain.host.clone(), variable.clone()));
                    variable
                }
            };

            // One address can't lead to two ports.
            let is_taken = sites.routes.iter().any(|route| {
                (&route.variable, &route.path) == (&variable, &path)
                    && (&route.service, &route.port) != (&domain.service, &domain.port)
            });
            if is_taken {
                variable = sites.new_variable(&slug(&domain.service), config);
            }
            sites.add_host(&variable, &domain, config);
            sites.routes.push(Route { variable, path, service: domain.service, port: domain.port });
        }

        // Longer names go first, since `a.${main_domain}` is a part of `b.a.${main_domain}`.
        composed.sort_by_key(|(host, _)| std::cmp::Reverse(host.len()));
        for (host, variable) in composed.iter().filter(|(host, _)| host.contains(['$', '.'])) {
            replace_everywhere(config, host, &format!("${{{variable}}}"))?;
        }
        if sites.hosts.is_empty() {
            let variable = sites.new_variable("", config);
            sites.hosts.push(Host { variable, label: String::new() });
        }
        Ok(sites)
    }

    /// The variable that a domain's `host` names. `None` if it has other text, such as a prefix.
    fn variable_of(&self, host: &str, config: &mut AppConfig) -> Option<String> {
        let mut name = sole_reference(host).unwrap_or(host);
        if !config.variables.contains_key(name) {
            return matches!(name, "" | DOMAIN).then(|| match self.hosts.first() {
                Some(main) => main.variable.clone(),
                None => self.new_variable("", config),
            });
        }

        let mut seen = BTreeSet::from([name]);
        while let Some(next) = config.variables.get(name).and_then(|it| sole_reference(it))
            && next != DOMAIN
            && config.variables.contains_key(next)
            && seen.insert(next)
        {
            name = next;
        }
        Some(name.to_owned())
    }

    fn new_variable(&self, label: &str, config: &mut AppConfig) -> String {
        let random_domain = format!("${{{DOMAIN}}}");
        let is_main = self.hosts.is_empty();
        if is_main && config.variables.get(MAIN_DOMAIN) == Some(&random_domain) {
            return MAIN_DOMAIN.to_owned();
        }
        let mut name = match is_main {
            true => MAIN_DOMAIN.to_owned(),
            false => format!("{}_{DOMAIN}", label.replace('-', "_")),
        };
        while config.variables.contains_key(&name) {
            name.push_str("_2");
        }
        config.variables.insert(name.clone(), format!("{label}.{random_domain}"));
        name
    }

    fn add_host(&mut self, variable: &str, domain: &Domain, config: &AppConfig) {
        if self.hosts.iter().any(|host| host.variable == variable) {
            return;
        }
        let name = slug(variable);
        let words = name.split('-').filter(|word| !FILLER_WORDS.contains(word));
        let service = slug(&domain.service);
        let candidates = [
            config.variables.get(variable).map(|it| prefix_label(it)).unwrap_or_default(),
            Vec::from_iter(words).join("-"),
            service,
            format!("site{}", self.hosts.len() + 1),
        ];
        let is_free = |label: &String| {
            !label.is_empty() && self.hosts.iter().skip(1).all(|host| host.label != *label)
        };
        let label = candidates.into_iter().find(is_free).unwrap_or_default();
        self.hosts.push(Host { variable: variable.to_owned(), label });
    }
}

/// The `api` of `api-${main_domain}` or `api.example.com`.
fn prefix_label(host: &str) -> String {
    slug(host.split(['$', '.']).next().unwrap_or_default())
}

fn replace_everywhere(config: &mut AppConfig, from: &str, to: &str) -> ComposeResult<()> {
    let mut bytes = 0;
    let contents = config.files.iter_mut().map(|file| &mut file.content);
    for text in config.variables.values_mut().chain(config.env.values_mut()).chain(contents) {
        let count = text.matches(from).count();
        bytes += text.len() - count * from.len() + count * to.len();
        if bytes > TEXT_BYTES_MAX {
            return Err(config_error("it is too large after its domains are replaced"));
        }
        *text = text.replace(from, to);
    }
    Ok(())
}
