//! Reads what Traefik's static configuration puts in front of every router on an entry point.
//! Flags, variables, files and Helm values all become options with the names of the flags.

use std::collections::BTreeMap;

use pontoon_model::ingress_label::Scheme;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::label_routes::traefik::middleware::list;

const SECTION: &str = "entrypoints.";
/// The deepest option that's read is `http.redirections.entryPoint.to`.
const DEPTH_MAX: usize = 5;

/// What applies to the entry points that the proxy's ports 80 and 443 replace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct EntryPoints {
    pub http_middlewares: Vec<String>,
    pub https_middlewares: Vec<String>,
    pub redirects_to_https: bool,
    pub tls_options: Option<String>,
}

impl EntryPoints {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether it may refuse some clients.
    pub(crate) fn may_restrict(&self) -> bool {
        self.tls_options.is_some() || !self.middlewares(Scheme::Both).is_empty()
    }

    /// The middlewares of a router. One route serves both schemes, so it may get those of both.
    pub(crate) fn middlewares(&self, scheme: Scheme) -> Vec<&str> {
        let http = self.http_middlewares.iter().filter(|_| scheme != Scheme::Https);
        let https = self.https_middlewares.iter().filter(|_| scheme != Scheme::Http);
        let mut names = Vec::new();
        for name in http.chain(https).map(String::as_str) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Adds what another Traefik applies.
    pub(crate) fn merge(&mut self, other: Self) {
        self.http_middlewares.extend(other.http_middlewares);
        self.https_middlewares.extend(other.https_middlewares);
        self.redirects_to_https |= other.redirects_to_https;
        self.tls_options = self.tls_options.take().or(other.tls_options);
    }
}

/// The options of entry points in lower case, such as `web.http.middlewares`.
#[derive(Default)]
pub(crate) struct StaticOptions(BTreeMap<String, String>);

impl StaticOptions {
    /// Adds `--NAME=VALUE` and `--NAME VALUE`.
    pub(crate) fn add_flags<'f>(&mut self, flags: impl Iterator<Item = &'f str>) {
        // A shell's command line is one argument.
        let mut words = flags.flat_map(str::split_whitespace).peekable();
        while let Some(word) = words.next() {
            let Some(flag) = word.trim_matches(['"', '\'']).strip_prefix("--") else { continue };
            let (name, value) = flag.split_once('=').unwrap_or_else(|| {
                (flag, words.next_if(|next| !next.starts_with('-')).unwrap_or_default())
            });
            self.add(name, value.trim_matches(['"', '\'']));
        }
    }

    pub(crate) fn add_variable(&mut self, name: &str, value: &str) {
        if let Some(name) = name.strip_prefix("TRAEFIK_") {
            self.add(&name.replace('_', "."), value);
        }
    }

    /// Adds a configuration file in YAML or TOML. Any other file is skipped.
    pub(crate) fn add_file(&mut self, text: &str) {
        if !text.to_ascii_lowercase().contains("entrypoints") {
            return;
        }
        let file = toml::from_str::<Value>(text).ok().or_else(|| pontoon_yaml::to_json(text).ok());
        for (name, value) in file.iter().filter_map(Value::as_object).flatten() {
            self.add_tree(name, value, 0);
        }
    }

    /// Adds the `ports` of Traefik's Helm chart.
    pub(crate) fn add_chart_ports(&mut self, ports: &Value) {
        self.add_tree("entrypoints", ports, 0);
    }

    fn add_tree(&mut self, name: &str, value: &Value, depth: usize) {
        match value {
            Value::Object(fields) if depth < DEPTH_MAX => {
                for (field, value) in fields {
                    self.add_tree(&format!("{name}.{field}"), value, depth + 1);
                }
            }
            Value::Array(items) => {
                self.add(name, &Vec::from_iter(items.iter().filter_map(Value::as_str)).join(","));
            }
            Value::String(text) => self.add(name, text),
            _ => {}
        }
    }

    fn add(&mut self, name: &str, value: &str) {
        let name = name.to_ascii_lowercase();
        if let Some(option) = name.strip_prefix(SECTION).filter(|_| !value.is_empty()) {
            self.0.insert(option.to_owned(), value.to_owned());
        }
    }

    pub(crate) fn entry_points(&self) -> EntryPoints {
        let mut found = EntryPoints::default();
        for (name, value) in &self.0 {
            let Some((entry_point, option)) = name.split_once('.') else { continue };
            let Some(scheme) = self.scheme_of(entry_point) else { continue };
            // Older charts have these options directly below the port.
            let option = option.strip_prefix("http.").unwrap_or(option);
            let names = list(value).into_iter().map(str::to_owned);
            // Flags may index a list, as in `middlewares[0]`.
            match (option.split(['.', '[']).next(), scheme) {
                (Some("middlewares"), Scheme::Http) => found.http_middlewares.extend(names),
                (Some("middlewares"), _) => found.https_middlewares.extend(names),
                (Some("redirections" | "redirectto"), Scheme::Http) => {
                    found.redirects_to_https = true;
                }
                (_, Scheme::Https) if option == "tls.options" && value != "default" => {
                    found.tls_options = Some(value.clone());
                }
                _ => {}
            }
        }
        found
    }

    /// Which of the proxy's ports replaces an entry point, by its name or else by its port.
    fn scheme_of(&self, entry_point: &str) -> Option<Scheme> {
        let address = self.0.get(&format!("{entry_point}.address"));
        let port = address.and_then(|address| address.trim_end_matches("/tcp").rsplit(':').next());
        match (entry_point, port) {
            ("web" | "http", _) => Some(Scheme::Http),
            ("websecure" | "https", _) | (_, Some("443")) => Some(Scheme::Https),
            (_, Some("80")) => Some(Scheme::Http),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(add: impl FnOnce(&mut StaticOptions)) -> EntryPoints {
        let mut options = StaticOptions::default();
        add(&mut options);
        options.entry_points()
    }

    #[test]
    fn every_notation_gives_the_same_middlewares() {
        let https_middlewares = vec!["auth@file".to_owned(), "lan@docker".to_owned()];
        let expected = EntryPoints { https_middlewares, ..EntryPoints::default() };
        for flags in [
            "--api --entryPoints.websecure.http.middlewares=auth@file,lan@docker",
            "--entrypoints.https.http.middlewares auth@file,lan@docker --api",
            "--entrypoints.tls.address=:443 --entrypoints.tls.http.middlewares[0]=auth@file \
             --entrypoints.tls.http.middlewares[1]=lan@docker",
        ] {
            assert_eq!(read(|all| all.add_flags([flags].into_iter())), expected, "{flags}");
        }
        for file in [
            "entryPoints:\n  websecure:\n    http: {middlewares: [auth@file, lan@docker]}",
            "[entryPoints.websecure.http]\nmiddlewares = ['auth@file', 'lan@docker']",
        ] {
            assert_eq!(read(|all| all.add_file(file)), expected, "{file}");
        }
        let name = "TRAEFIK_ENTRYPOINTS_WEBSECURE_HTTP_MIDDLEWARES";
        assert_eq!(read(|all| all.add_variable(name, "auth@file,lan@docker")), expected);
    }

    #[test]
    fn only_the_entry_points_of_the_proxy_count() {
        let flags = [
            "--entrypoints.metrics.http.middlewares=auth@file",
            "--entrypoints.websecure.http.tls.certresolver=le",
            "--entrypoints.websecure.http.tls.options=default",
        ];
        assert_eq!(read(|all| all.add_flags(flags.into_iter())), EntryPoints::default());

        let file = "entryPoints: {web: {http: {redirections: {entryPoint: {to: websecure}}}}}";
        let found = read(|all| all.add_file(file));
        assert!(found.redirects_to_https && !found.may_restrict());
    }
}
