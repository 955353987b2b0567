//! `pontoon acme status`: the settings and pending orders, without any keys.

use jiff::Timestamp;
use pontoon_acme_state::budget::{Budget, PREVIEWS_MAX};
use pontoon_acme_state::config::{Config, DnsConfig, DnsLogin};
use pontoon_acme_state::state::{Account, Record};
use serde::Serialize;
use serde_json::json;

use super::{DISABLED, list, read};
use crate::cli::OutputFormat;
use crate::client::DaemonClient;
use crate::output::{self, TextTable};

#[derive(Default, Serialize)]
pub(super) struct AcmeStatus {
    enabled: bool,
    #[serde(flatten)]
    settings: Option<Settings>,
    orders: Vec<PendingOrder>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Settings {
    server: String,
    terms_accepted_at: String,
    account: Option<String>,
    problem: Option<String>,
    email: Option<String>,
    external_account: Option<String>,
    profile: Option<String>,
    private_names: bool,
    dns: Option<DnsSettings>,
    budget: Option<Usage>,
    preview_budget: Option<Usage>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DnsSettings {
    server: String,
    key_name: Option<String>,
    wait_seconds: u32,
    all_names: bool,
}

/// How much of a rate limit is used.
#[derive(Clone, Copy, Serialize)]
struct Usage {
    limit: usize,
    used: usize,
}

/// An order that is in progress or has failed.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PendingOrder {
    namespace: String,
    secret: String,
    hosts: Vec<String>,
    state: &'static str,
    url: Option<String>,
    failures: u32,
    next_attempt: Option<String>,
    problem: Option<String>,
}

impl AcmeStatus {
    pub(super) async fn read(client: &DaemonClient) -> anyhow::Result<Self> {
        let Some(config) = read::<Config>(client, Config::NAME).await? else {
            return Ok(Self::default());
        };
        let account = read::<Account>(client, &config.account_name()).await?.unwrap_or_default();
        let budget = read::<Budget>(client, &config.budget_name()).await?.unwrap_or_default();
        let records = list::<Record>(client).await?;
        Ok(Self {
            enabled: true,
            settings: Some(Settings::new(config, &account, &budget)),
            orders: records.iter().filter_map(|(_, record)| PendingOrder::of(record)).collect(),
        })
    }

    pub(super) fn print(self, output: OutputFormat) -> anyhow::Result<()> {
        let document = json!(self);
        let message = self.settings.map_or(DISABLED.to_owned(), Settings::describe);
        output::print_result(output, &document, &message)?;
        if self.orders.is_empty() || matches!(output, OutputFormat::Json | OutputFormat::Yaml) {
            return Ok(());
        }

        output::print_line("")?;
        output::print(output, &document, |_| {
            let mut table =
                TextTable::new(&["NAMESPACE", "HOSTS", "STATE", "NEXT ATTEMPT", "PROBLEM"]);
            for order in self.orders {
                table.row(vec![
                    order.namespace,
                    order.hosts.join(","),
                    order.state.to_owned(),
                    order.next_attempt.unwrap_or_else(|| "-".to_owned()),
                    order.problem.unwrap_or_else(|| "-".to_owned()),
                ]);
            }
            table
        })
    }
}

impl Settings {
    fn new(config: Config, account: &Account, budget: &Budget) -> Self {
        let now = Timestamp::now();
        let limit = config.orders_max();
        Self {
            terms_accepted_at: format!("{:.0}", config.accepted_at),
            account: account.is_registered(&config).then(|| account.url.clone()),
            problem: account.failed(&config).map(|failed| failed.problem.clone()),
            server: config.server,
            email: config.email,
            external_account: config.external_account.map(|external| external.id),
            profile: config.profile,
            private_names: config.private_names,
            dns: config.dns.map(DnsSettings::new),
            budget: limit.map(|limit| Usage { limit: limit as usize, used: budget.used(now) }),
            preview_budget: limit
                .map(|_| Usage { limit: PREVIEWS_MAX, used: budget.used_by_previews(now) }),
        }
    }

    fn describe(self) -> String {
        let dns = self.dns.map(|dns| {
            let names = if dns.all_names { "all names" } else { "wildcards" };
            format!("{}, for {names}", dns.server)
        });
        let usage = |Usage { limit, used }, span: &str| format!("{used} of {limit} in {span}");
        let fields = [
            ("Server:", Some(self.server)),
            ("Terms accepted:", Some(self.terms_accepted_at)),
            ("Account:", self.account),
            ("Problem:", self.problem),
            ("Email:", self.email),
            ("External account:", self.external_account),
            ("Profile:", self.profile),
            ("Private names:", Some(self.private_names.to_string())),
            ("DNS-01:", dns),
            ("Orders:", self.budget.map(|budget| usage(budget, "3 hours"))),
            ("For previews:", self.preview_budget.map(|budget| usage(budget, "a week"))),
        ];
        let lines =
            fields.into_iter().filter_map(|(name, value)| Some(format!("{name:18}{}", value?)));
        Vec::from_iter(lines).join("\n")
    }
}

impl DnsSettings {
    fn new(DnsConfig { server, login, wait_seconds, all_names }: DnsConfig) -> Self {
        let key_name = match login {
            DnsLogin::Key(key) => Some(key.name),
            DnsLogin::Cloudflare(_) => None,
        };
        Self { server, key_name, wait_seconds, all_names }
    }
}

impl PendingOrder {
    fn of(record: &Record) -> Option<Self> {
        let order = record.order.as_ref();
        let backoff = record.backoff.as_ref();
        let hosts = order.map(|order| &order.request.hosts).or(backoff.map(|b| &b.hosts))?;
        let next_attempt = backoff.map(|backoff| backoff.until).filter(|at| Timestamp::now() < *at);
        let state = match order {
            _ if next_attempt.is_some() => "failed",
            Some(order) if order.is_validating => "validating",
            _ => "ordering",
        };
        Some(Self {
            namespace: record.namespace.clone(),
            secret: record.secret.clone(),
            hosts: hosts.clone(),
            state,
            url: order.and_then(|order| order.url.clone()),
            failures: backoff.map_or(0, |backoff| backoff.refusals.saturating_add(backoff.outages)),
            next_attempt: next_attempt.map(|at| format!("{at:.0}")),
            problem: backoff.map(|backoff| backoff.problem.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disabled_status_has_no_settings() {
        assert_eq!(json!(AcmeStatus::default()), json!({"enabled": false, "orders": []}));
    }
}
