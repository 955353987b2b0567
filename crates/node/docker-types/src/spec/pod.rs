//! The pod of a task: its name, its resolver and its grace period.

use std::net::IpAddr;

use pontoon_model::names::{ANNOTATION_DRAIN_TIMEOUT, ANNOTATION_HOSTS, HOST_GATEWAY};
use pontoon_model::{docker, validate};
use serde_json::{Value, json};

use super::container::DockerContainerSpec;
use super::draft::{TemplateDraft, TemplateSource, put};
use crate::error::{DockerResult, InPart, ServicePart, invalid};
use crate::names::text;

/// Docker's grace period, in seconds.
const GRACE_DEFAULT: i64 = 10;
const SECOND: u64 = 1_000_000_000;
/// The resolver first queries names as they are, and then with search domains, as in Docker.
const NDOTS: &str = "ndots:0";

/// Writes the settings of the pod.
pub(super) fn write(spec: &DockerContainerSpec, draft: &mut TemplateDraft) -> DockerResult<()> {
    draft.pod.insert("enableServiceLinks".to_owned(), json!(false));
    draft.pod.insert("automountServiceAccountToken".to_owned(), json!(false));
    write_grace_period(spec.stop_grace_period, draft).in_part(ServicePart::GracePeriod)?;
    write_hostname(&spec.hostname, draft).in_part(ServicePart::Hostname)?;
    write_resolver(spec, draft).in_part(ServicePart::Dns)
}

/// Reads the settings of the pod.
pub(super) fn read(source: &TemplateSource<'_>, spec: &mut DockerContainerSpec) {
    spec.stop_grace_period = read_grace_period(source);
    let hostname = source.settings.hostname.as_ref().or(source.pod.hostname.as_ref());
    spec.hostname = hostname.cloned().unwrap_or_default();
    read_resolver(source, spec);
}

/// Writes the grace period. Kubernetes has whole seconds. A value with a fraction is also stored in
/// the settings.
fn write_grace_period(period: Option<u64>, draft: &mut TemplateDraft) -> DockerResult<()> {
    let seconds = match period {
        None => GRACE_DEFAULT,
        Some(period) => i64::try_from(period.div_ceil(SECOND)).unwrap_or(i64::MAX),
    };
    if seconds > validate::MAX_GRACE_SECONDS {
        let most = validate::MAX_GRACE_SECONDS;
        return Err(invalid(format!("ContainerSpec: StopGracePeriod is above {most} s")));
    }
    draft.pod.insert("terminationGracePeriodSeconds".to_owned(), json!(seconds));
    draft.settings.stop_grace_period = period.filter(|period| period % SECOND != 0);
    Ok(())
}

pub(super) fn write_drain_timeout(timeout: Option<&str>, draft: &mut TemplateDraft) {
    if let Some(timeout) = timeout {
        draft.annotations.insert(ANNOTATION_DRAIN_TIMEOUT.to_owned(), timeout.to_owned());
    }
}

fn read_grace_period(source: &TemplateSource<'_>) -> Option<u64> {
    let seconds = source.pod.termination_grace_period_seconds?;
    let exact = source.settings.stop_grace_period;
    // Ignore it if the seconds were changed since.
    if let Some(exact) = exact.filter(|exact| i64::try_from(exact.div_ceil(SECOND)) == Ok(seconds))
    {
        return Some(exact);
    }
    let nanoseconds = u64::try_from(seconds).ok()?.checked_mul(SECOND)?;
    (seconds != GRACE_DEFAULT).then_some(nanoseconds)
}

fn write_hostname(hostname: &str, draft: &mut TemplateDraft) -> DockerResult<()> {
    draft.check_placeholders("hostname", hostname)?;
    if validate::name::dns_label(hostname).is_empty() {
        put(&mut draft.pod, "hostname", hostname);
    } else if !hostname.is_empty() {
        draft.settings.hostname = Some(hostname.to_owned());
    }
    Ok(())
}

/// Writes `/etc/hosts` and the settings of the resolver.
fn write_resolver(spec: &DockerContainerSpec, draft: &mut TemplateDraft) -> DockerResult<()> {
    let aliases = spec.hosts.iter().map(|line| host_alias(line).in_part(ServicePart::ExtraHosts));
    // All lines are in one place, which keeps their order.
    match aliases.collect::<DockerResult<Vec<_>>>()?.into_iter().collect::<Option<Vec<Value>>>() {
        Some(aliases) => put(&mut draft.pod, "hostAliases", aliases),
        None => drop(draft.annotations.insert(ANNOTATION_HOSTS.to_owned(), text(&spec.hosts))),
    }
    let dns = &spec.dns_config;
    if let Some(server) = dns.nameservers.iter().find(|server| server.parse::<IpAddr>().is_err()) {
        return Err(invalid(format!("DNSConfig: the nameserver {server:?} is not an IP address")));
    }
    let has_ndots = dns.options.iter().any(|option| option.starts_with("ndots:"));
    let default = (!has_ndots).then_some(NDOTS);
    let options = default.into_iter().chain(dns.options.iter().map(String::as_str));
    let options: Vec<Value> = options
        .map(|option| match option.split_once(':') {
            Some((name, value)) => json!({"name": name, "value": value}),
            None => json!({"name": option}),
        })
        .collect();
    let config =
        json!({"nameservers": dns.nameservers, "searches": dns.search, "options": options});
    draft.pod.insert("dnsConfig".to_owned(), without_empty_lists(config));
    Ok(())
}

fn read_resolver(source: &TemplateSource<'_>, spec: &mut DockerContainerSpec) {
    let aliases = source.pod.host_aliases.iter().flatten();
    let lines: Option<Vec<String>> = docker::annotation(Some(source.annotations), ANNOTATION_HOSTS);
    spec.hosts = aliases
        .map(|alias| {
            let names = alias.hostnames.iter().flatten().map(String::as_str);
            std::iter::once(alias.ip.as_str()).chain(names).collect::<Vec<_>>().join(" ")
        })
        .chain(lines.unwrap_or_default())
        .collect();
    let Some(config) = &source.pod.dns_config else { return };
    spec.dns_config.nameservers = config.nameservers.clone().unwrap_or_default();
    spec.dns_config.search = config.searches.clone().unwrap_or_default();
    let options = config.options.iter().flatten().map(|option| {
        let name = option.name.clone().unwrap_or_default();
        option.value.as_ref().map_or(name.clone(), |value| format!("{name}:{value}"))
    });
    spec.dns_config.options = options.filter(|option| option != NDOTS).collect();
}

/// Checks a line of `/etc/hosts`: `ADDRESS NAME…`. `None` if it cannot be a host alias of a pod.
fn host_alias(line: &str) -> DockerResult<Option<Value>> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    let names: Vec<&str> = words.collect();
    let is_address = address.parse::<IpAddr>().is_ok();
    let is_name = |name: &&str| !name.contains(|c: char| c == '#' || c.is_control());
    if !(is_address || address == HOST_GATEWAY) || names.is_empty() || !names.iter().all(is_name) {
        return Err(invalid(format!(
            "Hosts: {line:?} is not an IP address or {HOST_GATEWAY}, followed by names"
        )));
    }
    let is_domain = |name: &&str| validate::name::dns_subdomain(name).is_empty();
    let is_alias = is_address && names.iter().all(is_domain);
    Ok(is_alias.then(|| json!({"ip": address, "hostnames": names})))
}

fn without_empty_lists(mut config: Value) -> Value {
    if let Some(members) = config.as_object_mut() {
        members.retain(|_, list| list.as_array().is_none_or(|list| !list.is_empty()));
    }
    config
}
