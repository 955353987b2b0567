//! Turns an app of a catalog into a Compose project, laid out as in Dokploy: the Compose files and
//! `.env` are in `code`, next to the mounted `files`.

use std::collections::BTreeMap;
use std::path::Path;

use jiff::Timestamp;
use pontoon_model::ingress_label::{host_name, is_plain_path};
use pontoon_stack_types::catalog::CatalogDetails;

use super::CatalogApp;
use super::config::{AppConfig, check_name_length, config_error};
use super::generator::Entropy;
use super::hosts::Sites;
use super::overrides::override_file;
use super::values::{Part, Resolver, sole_reference, stored_name};
use crate::error::{ComposeError, ComposeResult};
use crate::files::normal;
use crate::project::ProjectOptions;

const PROJECT_DIRECTORY: &str = "code";
const FILES_DIRECTORY: &str = "files";

type Variables = BTreeMap<String, String>;

/// What the user and the stack contribute to a deploy.
#[derive(Default)]
pub struct AppInputs {
    /// The variables that the stack already has.
    pub earlier: Variables,
    /// The values of `--host` and `--env`.
    pub hosts: Vec<String>,
    pub variables: Variables,
}

#[derive(Debug)]
pub struct RenderedApp {
    /// The project's files, by their paths below its root.
    pub files: BTreeMap<String, String>,
    /// All variables of the stack.
    pub variables: Variables,
    /// The names of those that hold the app's domains, with the main domain first.
    pub hosts: Vec<String>,
    /// The names of those that were generated now.
    pub generated: Vec<String>,
    /// The names of the variables that `template.toml` uses, for example in a mounted file.
    pub used: Vec<String>,
}

impl RenderedApp {
    /// How to load the project from the root of its files.
    #[must_use]
    pub fn options(&self) -> ProjectOptions {
        let directory = Path::new("/").join(PROJECT_DIRECTORY);
        ProjectOptions { directory, ..ProjectOptions::default() }
    }
}

impl CatalogApp {
    /// Renders the app. Values that the stack already has are kept.
    ///
    /// # Errors
    /// If the app is invalid, or the user gave too few or too many domains.
    pub fn render(&self, inputs: AppInputs, entropy: Entropy) -> Result<RenderedApp, ComposeError> {
        let name = &self.entry.name;
        let given_hosts = inputs.hosts.len();
        let rendered = self.render_unchecked(inputs, entropy)?;
        if given_hosts > 0 && rendered.hosts.is_empty() {
            return Err(ComposeError::new(format!(
                "the template {name} has no website, so it doesn't use a domain; leave out --host"
            )));
        }
        if given_hosts > rendered.hosts.len() {
            return Err(ComposeError::new(format!(
                "too many --host options: the template {name} takes {}. You can add more domains \
                 after the deploy with `pontoon domain add`",
                rendered.hosts.len()
            )));
        }
        for variable in &rendered.hosts {
            let missing = || ComposeError::new(format!("the template {name} needs --host HOST"));
            let host = rendered.variables.get(variable).ok_or_else(missing)?;
            if host_name(host).is_none() {
                return Err(ComposeError::new(format!(
                    "{host:?} is not a valid domain; use a name such as app.example.com"
                )));
            }
        }
        Ok(rendered)
    }

    /// What `template show` and the dashboard show before a deploy.
    ///
    /// # Errors
    /// If the app is invalid.
    pub fn details(self) -> Result<CatalogDetails, ComposeError> {
        let RenderedApp { hosts, generated, .. } = self.render_sample()?;
        let Self { entry, compose: text, config } = self;
        Ok(CatalogDetails { entry, text, config, hosts, generated })
    }

    /// Renders the app with values that must never be deployed.
    pub(super) fn render_sample(&self) -> ComposeResult<RenderedApp> {
        let inputs = AppInputs { hosts: vec!["example.com".to_owned()], ..AppInputs::default() };
        let entropy = Entropy { now: Timestamp::UNIX_EPOCH, fill: |bytes| bytes.fill(1) };
        self.render_unchecked(inputs, entropy)
    }

    fn render_unchecked(&self, inputs: AppInputs, entropy: Entropy) -> ComposeResult<RenderedApp> {
        let mut config = AppConfig::parse(&self.config)?;
        let sites = Sites::take(&mut config)?;
        let earlier = inputs.earlier.clone();
        let stored = stack_variables(&config, &sites, inputs);
        let mut resolver = Resolver::new(&config, &sites, stored, &earlier, entropy);

        let mut compose = self.compose.clone();
        let mut env_file = String::new();
        for name in config.env.keys() {
            let parts = resolver.env(name)?;
            if matches!(parts.as_slice(), [Part::Stored(host)] if resolver.is_routed(host)) {
                compose = with_https(&compose, name);
            }
            env_file +=
                &format!("{name}=\"{}\"\n", String::from_iter(parts.iter().map(in_env_file)));
        }

        let mut files = mounted_files(&config, &mut resolver)?;
        let overrides = override_file(&compose, &routes(&config, &sites, &mut resolver)?)?;
        for (name, text) in
            [("compose.yaml", compose), ("compose.override.yaml", overrides), (".env", env_file)]
        {
            files.insert(format!("{PROJECT_DIRECTORY}/{name}"), text);
        }

        let hosts = sites.hosts.iter().map(|host| stored_name(&config, &host.variable));
        let is_used = |name: &String| resolver.is_routed(name) || resolver.used.contains(name);
        let hosts = hosts.filter(is_used).collect();
        Ok(RenderedApp {
            files,
            hosts,
            used: resolver.used.into_iter().collect(),
            variables: resolver.stored,
            generated: resolver.generated,
        })
    }
}

/// The stack's variables, with what the user has passed and with the default subdomains.
fn stack_variables(config: &AppConfig, sites: &Sites, inputs: AppInputs) -> Variables {
    let AppInputs { earlier, hosts, variables } = inputs;
    let mut stored = earlier.clone();
    // With `DB_PASSWORD = "${secret}"`, the user's password must also reach the other uses of
    // `secret`. A value that is in use already isn't replaced in that indirect way.
    for (name, value) in &variables {
        let variable = config.env.get(name).and_then(|text| sole_reference(text));
        if let Some(variable) = variable.filter(|it| config.variables.contains_key(*it)) {
            stored.entry(stored_name(config, variable)).or_insert_with(|| value.clone());
        }
    }

    let names = Vec::from_iter(sites.hosts.iter().map(|it| stored_name(config, &it.variable)));
    stored.extend(names.iter().cloned().zip(hosts.iter().map(|host| host.to_lowercase())));
    stored.extend(variables);

    let Some(main) = names.first().and_then(|name| stored.get(name)).cloned() else {
        return stored;
    };
    let earlier_main = names.first().and_then(|name| earlier.get(name));
    for (name, host) in names.into_iter().zip(&sites.hosts).skip(hosts.len().max(1)) {
        // A default subdomain moves with the main domain.
        let earlier_default = earlier_main.map(|main| format!("{}.{main}", host.label));
        if stored.get(&name).is_none_or(|value| Some(value) == earlier_default.as_ref()) {
            stored.insert(name, format!("{}.{main}", host.label));
        }
    }
    stored
}

/// A part of a value between double quotes.
fn in_env_file(part: &Part) -> String {
    let escaped = |text: &str| {
        text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r")
    };
    match part {
        Part::Text(text) => escaped(text).replace('$', "$$"),
        Part::Stored(name) => format!("${{{name}?}}"),
        // Compose expands `${NAME}` and `${NAME:-default}`.
        Part::Unknown(reference) => {
            let rest =
                reference.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
            let is_variable = reference.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
                && (rest.is_empty() || rest.starts_with(":-"))
                && !rest.contains('$');
            let dollar = if is_variable { "$" } else { "$$" };
            format!("{dollar}{{{}}}", escaped(reference).replace('$', "$$"))
        }
    }
}

/// Switches the URLs of a Compose file to HTTPS if their host is this variable, without a port.
fn with_https(compose: &str, variable: &str) -> String {
    let plain = format!("http://${{{variable}}}");
    let mut pieces = compose.split(&plain);
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let scheme = if piece.starts_with(':') { "http" } else { "https" };
        text += &format!("{scheme}://${{{variable}}}{piece}");
    }
    text
}

fn mounted_files(
    config: &AppConfig,
    resolver: &mut Resolver<'_>,
) -> ComposeResult<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for file in &config.files {
        let written = resolver.text(&file.path, &format!("{}_name", file.path))?;
        // The path becomes a part of the names of the file's generated values.
        check_name_length(&written)?;
        let path = normal(&Path::new(FILES_DIRECTORY).join(written.trim_start_matches('/')));
        let inside = path.strip_prefix(FILES_DIRECTORY).ok().and_then(Path::to_str);
        let inside = inside.filter(|inside| !inside.is_empty() && !inside.contains('\0'));
        let inside = inside.ok_or_else(|| {
            config_error(format!("the file {:?} is outside the files directory", file.path))
        })?;
        let content = resolver.text(&file.content, &format!("{inside}_secret"))?;
        files.insert(format!("{FILES_DIRECTORY}/{inside}"), content);
    }
    Ok(files)
}

/// The items of `x-ports`, by service.
fn routes(
    config: &AppConfig,
    sites: &Sites,
    resolver: &mut Resolver<'_>,
) -> ComposeResult<BTreeMap<String, Vec<String>>> {
    let mut routes = BTreeMap::<String, Vec<String>>::new();
    for route in &sites.routes {
        let service = &route.service;
        let port = resolver.text(&route.port, &format!("{service}_port"))?;
        let path = resolver.text(&route.path, &format!("{service}_path"))?;
        if port.parse::<u16>().is_err() || !(path.is_empty() || is_plain_path(&path)) {
            return Err(config_error(format!("a domain of {service} has an invalid port or path")));
        }
        let host = stored_name(config, &route.variable);
        routes
            .entry(service.clone())
            .or_default()
            .push(format!("${{{host}:?}}{path}:{port}/https"));
    }
    Ok(routes)
}
