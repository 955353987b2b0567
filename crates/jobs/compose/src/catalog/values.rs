//! Expands the references in `template.toml`.
//!
//! Domains and generated values are stored as the stack's variables, and everything else refers to
//! them. A stack's variable takes precedence over the template's definition, which is how a secret
//! survives later deploys. A value is never scanned for references again.
//!
//! Secrets with similar names get separate variables. If a stack already has the variable that they
//! would have shared, each starts with that value, because its data may depend on any of them.

use std::collections::{BTreeMap, BTreeSet};

use super::config::{AppConfig, config_error};
use super::generator::{Entropy, Generator};
use super::hosts::{DOMAIN, Sites};
use crate::error::ComposeResult;

const DEPTH_MAX: usize = 32;
/// Limits the work for variables that each use the previous one several times.
const EXPANDED_BYTES_MAX: usize = 4 << 20;
const BYTES_PER_PART: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Text(String),
    /// The value of the stack's variable with this name.
    Stored(String),
    /// The text between `${` and `}`, which the template doesn't define.
    Unknown(String),
}

/// What the text that is being expanded belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner<'c> {
    Variable(&'c str),
    Env(&'c str),
}

pub(super) struct Resolver<'c> {
    config: &'c AppConfig,
    sites: &'c Sites,
    entropy: Entropy,
    /// The stack's variables.
    pub stored: BTreeMap<String, String>,
    /// Its variables before this deploy.
    earlier: &'c BTreeMap<String, String>,
    /// The names that belong to a variable, an entry of `env`, or a text that was expanded.
    taken: BTreeSet<String>,
    /// The names of the variables that the app uses, and of those that were generated now.
    pub used: BTreeSet<String>,
    pub generated: Vec<String>,
    expanding: Vec<Owner<'c>>,
    spent_bytes: usize,
}

/// The name in a text that is only `${name}`.
pub(super) fn sole_reference(text: &str) -> Option<&str> {
    text.strip_prefix("${")?.strip_suffix('}').filter(|name| !name.contains('}'))
}

/// Splits a text into pieces of plain text, each with the reference that follows it.
fn pieces(mut rest: &str) -> Vec<(&str, Option<&str>)> {
    let mut pieces = Vec::new();
    while let Some((before, after)) = rest.split_once("${")
        && let Some((reference, after)) = after.split_once('}')
    {
        pieces.push((before, Some(reference)));
        rest = after;
    }
    pieces.push((rest, None));
    pieces
}

fn upper_case(name: &str) -> String {
    let name = name.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    if name.starts_with(|c: char| c.is_ascii_alphabetic()) { name } else { format!("_{name}") }
}

/// The stack's variable for one of the template: `db_password` is stored as `DB_PASSWORD`, unless
/// that name means something else to the app.
pub(super) fn stored_name(config: &AppConfig, variable: &str) -> String {
    let name = upper_case(variable);
    // `db-password` and `db_password` are two secrets.
    let similar = config.variables.keys().filter(|it| **it != name && upper_case(it) == name);
    let earlier = similar.take_while(|it| it.as_str() < variable).count();
    if earlier > 0 && name != variable {
        return format!("TEMPLATE_{name}_{}", earlier + 1);
    }
    sole_name(config, variable)
}

/// The [`stored_name`] of a variable if no other has a similar name.
fn sole_name(config: &AppConfig, variable: &str) -> String {
    let name = upper_case(variable);
    let is_other_env = config.env.get(&name).is_some_and(|it| sole_reference(it) != Some(variable));
    let is_other_variable = name != variable && config.variables.contains_key(&name);
    if is_other_env || is_other_variable || name.starts_with("COMPOSE_") {
        return format!("TEMPLATE_{name}{}", if name == variable { "_" } else { "" });
    }
    name
}

impl<'c> Resolver<'c> {
    pub(super) fn new(
        config: &'c AppConfig,
        sites: &'c Sites,
        stored: BTreeMap<String, String>,
        earlier: &'c BTreeMap<String, String>,
        entropy: Entropy,
    ) -> Self {
        let of_variables = config.variables.keys().map(|variable| stored_name(config, variable));
        Self {
            config,
            sites,
            entropy,
            stored,
            earlier,
            taken: of_variables.chain(config.env.keys().cloned()).collect(),
            used: BTreeSet::new(),
            generated: Vec::new(),
            expanding: Vec::new(),
            spent_bytes: 0,
        }
    }

    /// The value of an entry of `env`.
    pub(super) fn env(&mut self, name: &'c str) -> ComposeResult<Vec<Part>> {
        let parts = self.definition(Owner::Env(name))?;
        Ok(self.with_https(parts))
    }

    /// Expands another text, such as a file. Its generated values are stored as `PLACE_1` and so on.
    pub(super) fn text(&mut self, text: &str, place: &str) -> ComposeResult<String> {
        let mut parts = Vec::new();
        let mut count = 0;
        for (before, reference) in pieces(text) {
            parts.push(Part::Text(before.to_owned()));
            let Some(reference) = reference else { continue };
            if self.generator(reference).is_some_and(|it| !it.is_constant()) {
                count += 1;
                let wanted = upper_case(&format!("{place}_{count}"));
                let name = self.take_name(&wanted);
                self.inherit(&name, &wanted);
                parts.push(self.store(name, &format!("${{{reference}}}"))?);
            } else {
                parts.extend(self.reference(reference)?);
            }
        }
        self.join(parts)
    }

    /// The files `a-b` and `a_b` want the same names, but have different secrets.
    fn take_name(&mut self, wanted: &str) -> String {
        let mut name = wanted.to_owned();
        let mut number = 1;
        while !self.taken.insert(name.clone()) {
            number += 1;
            name = format!("{wanted}_{number}");
        }
        name
    }

    /// Keeps the value of a secret that was stored as `former`, and is now stored as `name`.
    fn inherit(&mut self, name: &str, former: &str) {
        if let Some(value) = self.earlier.get(former) {
            self.stored.entry(name.to_owned()).or_insert_with(|| value.clone());
        }
    }

    /// Whether a variable of the stack holds a domain that the proxy serves.
    pub(super) fn is_routed(&self, name: &str) -> bool {
        self.sites.routes.iter().any(|route| stored_name(self.config, &route.variable) == name)
    }

    fn definition(&mut self, owner: Owner<'c>) -> ComposeResult<Vec<Part>> {
        let config = self.config;
        let (name, text) = match owner {
            Owner::Variable(variable) => {
                (stored_name(config, variable), config.variables.get(variable))
            }
            Owner::Env(name) => (name.to_owned(), config.env.get(name)),
        };
        let text = text.map_or("", String::as_str);
        let is_host = self.sites.hosts.iter().any(|host| owner == Owner::Variable(&host.variable));
        // An entry of `env` keeps its definition, which applies again when the user unsets it.
        let is_set = matches!(owner, Owner::Variable(_)) && self.stored.contains_key(&name);
        if is_host || is_set {
            self.used.insert(name.clone());
            return Ok(vec![Part::Stored(name)]);
        }
        if self.expanding.len() >= DEPTH_MAX {
            return Err(config_error("too many levels of nested variables"));
        }

        self.expanding.push(owner);
        let mut references = pieces(text).into_iter().filter_map(|(_, reference)| reference);
        let is_random = references.any(|it| self.generator(it).is_some_and(|it| !it.is_constant()));
        if let (Owner::Variable(variable), true) = (owner, is_random) {
            self.inherit(&name, &sole_name(config, variable));
        }
        let parts = match is_random {
            true => self.store(name, text).map(|part| vec![part]),
            false => self.expand(text),
        };
        self.expanding.pop();
        parts
    }

    /// Stores the value of a text with generators, unless the stack already has it.
    fn store(&mut self, name: String, text: &str) -> ComposeResult<Part> {
        if !self.stored.contains_key(&name) {
            let parts = self.expand(text)?;
            let value = self.join(parts)?;
            self.stored.insert(name.clone(), value);
            self.generated.push(name.clone());
        }
        self.used.insert(name.clone());
        Ok(Part::Stored(name))
    }

    fn expand(&mut self, text: &str) -> ComposeResult<Vec<Part>> {
        let mut parts = Vec::new();
        for (before, reference) in pieces(text) {
            self.spend(before.len() + reference.map_or(0, str::len))?;
            parts.extend((!before.is_empty()).then(|| Part::Text(before.to_owned())));
            if let Some(reference) = reference {
                parts.extend(self.reference(reference)?);
            }
        }
        Ok(parts)
    }

    /// The variable with this name. In its own definition, as in `email = "${email}"`, the name
    /// means the generator.
    fn variable(&self, name: &str) -> Option<Owner<'c>> {
        let config = self.config;
        let (name, _) = config.variables.get_key_value(name)?;
        Some(Owner::Variable(name.as_str())).filter(|owner| !self.expanding.contains(owner))
    }

    fn generator<'t>(&self, reference: &'t str) -> Option<Generator<'t>> {
        Generator::parse(reference).filter(|_| self.variable(reference).is_none())
    }

    fn reference(&mut self, reference: &str) -> ComposeResult<Vec<Part>> {
        let (config, sites) = (self.config, self.sites);
        if let Some(variable) = self.variable(reference) {
            return self.definition(variable);
        }
        if let Some(main) = sites.hosts.first().filter(|_| reference == DOMAIN) {
            return self.definition(Owner::Variable(&main.variable));
        }
        if let Some(generator) = Generator::parse(reference) {
            let value =
                generator.generate(self.entropy, &mut |name| match self.variable(name) {
                    Some(variable) => self.definition(variable).and_then(|parts| self.join(parts)),
                    None => Ok(name.to_owned()),
                })?;
            self.spend(value.len())?;
            return Ok(vec![Part::Text(value)]);
        }

        // One entry of `env` can use another. In a file, such a reference is meant for the app.
        let is_in_env = matches!(self.expanding.first(), Some(Owner::Env(_)));
        match config.env.get_key_value(reference).map(|(name, _)| Owner::Env(name)) {
            Some(_) if is_in_env && self.stored.contains_key(reference) => {
                Ok(vec![Part::Stored(reference.to_owned())])
            }
            Some(entry) if is_in_env && !self.expanding.contains(&entry) => self.definition(entry),
            _ => Ok(vec![Part::Unknown(reference.to_owned())]),
        }
    }

    fn join(&mut self, parts: Vec<Part>) -> ComposeResult<String> {
        let mut joined = String::new();
        for part in self.with_https(parts) {
            let text = match part {
                Part::Text(text) => text,
                Part::Stored(name) => self.stored.get(&name).cloned().unwrap_or_default(),
                Part::Unknown(reference) => format!("${{{reference}}}"),
            };
            self.spend(text.len())?;
            joined.push_str(&text);
        }
        Ok(joined)
    }

    /// Dokploy's domains start without HTTPS, but ours always have it. A URL with a port doesn't
    /// lead to the proxy.
    fn with_https(&self, mut parts: Vec<Part>) -> Vec<Part> {
        for position in 1..parts.len() {
            let has_port =
                matches!(parts.get(position + 1), Some(Part::Text(text)) if text.starts_with(':'));
            let is_site = matches!(&parts[position], Part::Stored(name) if self.is_routed(name));
            if let Part::Text(before) = &mut parts[position - 1]
                && is_site
                && !has_port
                && (before.ends_with("http://") || before.ends_with("ws://"))
            {
                before.insert(before.len() - "://".len(), 's');
            }
        }
        parts
    }

    fn spend(&mut self, bytes: usize) -> ComposeResult<()> {
        self.spent_bytes += bytes + BYTES_PER_PART;
        if self.spent_bytes > EXPANDED_BYTES_MAX {
            return Err(config_error("it is too large after its variables are expanded"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_with_similar_names_are_stored_separately() {
        let names = ["DB_PASSWORD", "db-password", "db.password", "db_password"];
        for names in [&names[..], &names[1..]] {
            let variables = names.iter().map(|name| ((*name).to_owned(), String::new())).collect();
            let config =
                AppConfig { variables, env: BTreeMap::new(), domains: vec![], files: vec![] };
            let stored = BTreeSet::from_iter(names.iter().map(|name| stored_name(&config, name)));
            assert_eq!(stored.len(), names.len(), "{stored:?}");
        }
    }
}
