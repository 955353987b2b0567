//! The configuration that `acme enable` stores: its options, and the saved ones for the rest.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use jiff::Timestamp;
use pontoon_acme_state::config::{
    CLOUDFLARE, CloudflareLogin, Config, DnsConfig, DnsLogin, ExternalAccount, LETS_ENCRYPT,
};
use pontoon_acme_state::tsig::TsigKey;

use crate::cli::{AcmeOptions, KeptAcmeOption as Kept};
use crate::command::secret;
use crate::output::saved_options::SavedOptions;

const CA_FILE_BYTES_MAX: u64 = 64 << 10;
const DNS_WAIT_SECONDS_DEFAULT: u32 = 30;

impl AcmeOptions {
    /// The saved value, unless it's reset.
    fn kept<T>(&self, option: Kept, saved: Option<T>) -> Option<T> {
        saved.filter(|_| !self.reset.contains(&option))
    }

    fn flag(&self, option: Kept, is_given: bool, is_saved: bool) -> bool {
        is_given || (is_saved && !self.reset.contains(&option))
    }
}

pub(super) fn merge(options: &AcmeOptions, saved: Option<&Config>) -> anyhow::Result<Config> {
    let saved = saved.cloned().unwrap_or_default();
    let saved_server = Some(saved.server.clone()).filter(|server| !server.is_empty());
    let server = options.server.clone().or(options.kept(Kept::Server, saved_server));
    let server = server.unwrap_or_else(|| LETS_ENCRYPT.to_owned());
    let email = options.email.clone().or(options.kept(Kept::Email, saved.email.clone()));
    let saved_dns = saved.dns.clone();

    // Another CA must not get this one's account key, or the private names that this one certifies.
    let of_ca = if server == saved.server { saved } else { Config::default() };
    let server_roots = options.ca_file.as_deref().map(read_ca_file).transpose()?;
    let server_roots = server_roots.or(options.kept(Kept::CaFile, of_ca.server_roots));
    let external_account = match options.eab_key_id.clone().zip(options.eab_key_file.as_deref()) {
        Some((id, file)) => Some(ExternalAccount { id, key: secret::read(file)? }),
        None => options.kept(Kept::EabKeyId, of_ca.external_account),
    };

    let config = Config {
        accepted_at: Timestamp::now(),
        dns: merge_dns(options, saved_dns, server_roots.as_ref())?,
        server,
        email,
        server_roots,
        external_account,
        profile: options.profile.clone().or(options.kept(Kept::Profile, of_ca.profile)),
        private_names: options.flag(Kept::PrivateNames, options.private_names, of_ca.private_names),
        order_limit: options.order_limit.or(options.kept(Kept::OrderLimit, of_ca.order_limit)),
        trial: None,
    };
    config.check().map_err(anyhow::Error::msg)?;
    Ok(config)
}

fn merge_dns(
    options: &AcmeOptions,
    saved: Option<DnsConfig>,
    roots: Option<&String>,
) -> anyhow::Result<Option<DnsConfig>> {
    let saved_wait = options.kept(Kept::DnsWait, saved.as_ref().map(|dns| dns.wait_seconds));
    let had_all_names = saved.as_ref().is_some_and(|dns| dns.all_names);
    let (saved_server, saved_cloudflare) = match saved.map(|dns| (dns.server, dns.login)) {
        Some((server, DnsLogin::Key(key))) => {
            (options.kept(Kept::DnsServer, Some((server, key))), None)
        }
        Some((api, DnsLogin::Cloudflare(login))) => {
            (None, options.kept(Kept::CloudflareTokenFile, Some((api, login))))
        }
        None => (None, None),
    };

    // Naming one provider replaces the other.
    let names_server = options.dns_server.is_some() || options.dns_key_file.is_some();
    let provider = match options.cloudflare_token_file.is_some() {
        false if names_server || saved_server.is_some() => Some(dns_server(options, saved_server)?),
        _ => cloudflare(options, saved_cloudflare, roots)?,
    };
    let Some((server, login)) = provider else {
        ensure!(
            options.dns_wait.is_none() && !options.dns_all_names,
            "--dns-wait and --dns-all-names need --dns-server or --cloudflare-token-file"
        );
        return Ok(None);
    };

    let wait_seconds = options.dns_wait.or(saved_wait).unwrap_or(DNS_WAIT_SECONDS_DEFAULT);
    let all_names = options.flag(Kept::DnsAllNames, options.dns_all_names, had_all_names);
    Ok(Some(DnsConfig { server, login, wait_seconds, all_names }))
}

fn dns_server(
    options: &AcmeOptions,
    saved: Option<(String, TsigKey)>,
) -> anyhow::Result<(String, DnsLogin)> {
    let (saved_server, saved_key) = saved.unzip();
    let server = options.dns_server.clone().or(saved_server);
    let server = server.context("--dns-key-file needs --dns-server")?;
    let key = match &options.dns_key_file {
        Some(file) => TsigKey::parse(&secret::read(file)?)
            .map_err(|why| anyhow!("read the key in {}: {why}", file.display()))?,
        None => saved_key.context("--dns-server needs --dns-key-file")?,
    };
    Ok((server, DnsLogin::Key(key)))
}

/// `roots` are those of `--ca-file`, which also verify a custom API.
fn cloudflare(
    options: &AcmeOptions,
    saved: Option<(String, CloudflareLogin)>,
    roots: Option<&String>,
) -> anyhow::Result<Option<(String, DnsLogin)>> {
    let (saved_api, saved_login) = saved.unzip();
    let (saved_token, saved_roots) = saved_login.map(|login| (login.token, login.roots)).unzip();
    let token = options.cloudflare_token_file.as_deref().map(secret::read).transpose()?;
    let Some(token) = token.or(saved_token) else { return Ok(None) };

    let api = options.cloudflare_api.clone().or(options.kept(Kept::CloudflareApi, saved_api));
    let api = api.unwrap_or_else(|| CLOUDFLARE.to_owned());
    let roots = match options.cloudflare_api.is_some() || options.ca_file.is_some() {
        true => roots.cloned(),
        false => options.kept(Kept::CaFile, saved_roots.flatten()),
    };
    let roots = roots.filter(|_| api != CLOUDFLARE);
    Ok(Some((api, DnsLogin::Cloudflare(CloudflareLogin { token, roots }))))
}

fn read_ca_file(path: &Path) -> anyhow::Result<String> {
    let mut content = Vec::new();
    let file = std::fs::File::open(path);
    let read = file.and_then(|file| file.take(CA_FILE_BYTES_MAX + 1).read_to_end(&mut content));
    if read.with_context(|| format!("read {}", path.display()))? as u64 > CA_FILE_BYTES_MAX {
        bail!(
            "{} has more than {CA_FILE_BYTES_MAX} bytes; include only the CA's root certificate",
            path.display()
        );
    }
    Ok(pontoon_text::decode_lossy(&content).into_owned())
}

/// The options that lead to a configuration.
pub(super) fn of_config(config: &Config) -> SavedOptions {
    let mut options = SavedOptions::default();
    let account = config.external_account.as_ref();
    options.add_value("server", Some(&config.server));
    options.add_value("email", config.email.as_ref());
    options.add_hidden("ca-file", config.server_roots.as_deref());
    options.add_value("eab-key-id", account.map(|account| &account.id));
    options.add_hidden("eab-key-file", account.map(|account| account.key.as_str()));
    options.add_value("profile", config.profile.as_ref());
    options.add_flag("private-names", config.private_names);
    options.add_value("order-limit", config.order_limit);

    let Some(DnsConfig { server, login, wait_seconds, all_names }) = &config.dns else {
        return options;
    };
    match login {
        DnsLogin::Key(TsigKey { name, algorithm, secret }) => {
            options.add_value("dns-server", Some(server));
            options.add_hidden("dns-key-file", Some(&format!("{algorithm}:{name}:{secret}")));
        }
        DnsLogin::Cloudflare(login) => {
            options.add_hidden("cloudflare-token-file", Some(&login.token));
            options.add_value("cloudflare-api", Some(server).filter(|api| *api != CLOUDFLARE));
        }
    }
    options.add_value("dns-wait", Some(wait_seconds));
    options.add_flag("dns-all-names", *all_names);
    options
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Enable {
        #[command(flatten)]
        options: AcmeOptions,
    }

    /// `KEY` in the line stands for a file with a TSIG key, and `TOKEN` for one with a token.
    fn enable(saved: Option<&Config>, line: &str) -> anyhow::Result<Config> {
        let directory = tempfile::tempdir().unwrap();
        let file = |content: &str| {
            let path = directory.path().join(content.len().to_string());
            std::fs::write(&path, content).unwrap();
            path.display().to_string()
        };
        let words = line.split_whitespace().map(|word| match word {
            "KEY" => file("hmac-sha256:acme:a2V5"),
            "TOKEN" => file("dG9rZW4"),
            word => word.to_owned(),
        });
        let options = Enable::try_parse_from(["enable".to_owned()].into_iter().chain(words))?;
        let config = merge(&options.options, saved)?;
        Ok(Config { accepted_at: Timestamp::default(), ..config })
    }

    fn private_ca() -> Config {
        let line = "--server https://ca.test --email me@a.test --eab-key-id me --eab-key-file TOKEN \
                    --profile short --private-names --order-limit 90 --dns-server ns.test \
                    --dns-key-file KEY --dns-wait 5 --dns-all-names";
        enable(None, line).unwrap()
    }

    #[test]
    fn an_option_stays_until_it_is_replaced_or_reset() {
        let saved = private_ca();
        let again = |line| enable(Some(&saved), line).unwrap();

        assert_eq!(again(""), saved);
        let email = Some("you@a.test".to_owned());
        assert_eq!(again("--email you@a.test"), Config { email, ..saved.clone() });
        let cleared = Config { private_names: false, dns: None, ..saved.clone() };
        assert_eq!(again("--reset private-names,dns-server"), cleared);

        let dns = again("--dns-key-file KEY --dns-wait 9").dns.unwrap();
        assert_eq!(dns, DnsConfig { wait_seconds: 9, ..saved.dns.clone().unwrap() });
    }

    #[test]
    fn another_ca_keeps_only_the_email_and_the_dns_provider() {
        let saved = private_ca();
        let expected = Config {
            server: LETS_ENCRYPT.to_owned(),
            email: saved.email.clone(),
            dns: saved.dns.clone(),
            ..Config::default()
        };

        assert_eq!(enable(Some(&saved), "--reset server").unwrap(), expected);
        assert_eq!(enable(Some(&saved), &format!("--server {LETS_ENCRYPT}")).unwrap(), expected);
    }

    #[test]
    fn one_dns_provider_replaces_the_other() {
        let line = "--cloudflare-token-file TOKEN --cloudflare-api https://api.test";
        let saved = enable(Some(&private_ca()), line).unwrap();
        let server = |line| enable(Some(&saved), line).map(|config| config.dns.unwrap().server);

        assert_eq!(server("--cloudflare-token-file TOKEN").unwrap(), "https://api.test");
        assert_eq!(server("--reset cloudflare-api").unwrap(), CLOUDFLARE);
        assert_eq!(server("--dns-server ns2.test --dns-key-file KEY").unwrap(), "ns2.test");
        let error = server("--dns-server ns2.test").unwrap_err().to_string();
        assert_eq!(error, "--dns-server needs --dns-key-file");
        assert!(enable(None, "--dns-all-names").unwrap_err().to_string().contains("need"));
    }
}
