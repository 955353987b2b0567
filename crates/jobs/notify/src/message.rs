//! A message in plain text, before a channel gives it its format. Pure.

use jiff::Timestamp;
use pontoon_diagnosis::words::{self, clause};
use pontoon_http::percent::encode;
use pontoon_index::deployment::Deployment;
use pontoon_index::problem::{Problem, Severity};
use pontoon_model::resource;
use pontoon_model::text::cut_at;
use pontoon_stack_types::Stack;
use pontoon_units::format_span;
use serde::Serialize;

use crate::incident::{Incident, Incidents, Outcome};
use crate::outbox::Audience;

/// The most problems that a text describes, and the most names in a list.
const DESCRIBED_MAX: usize = 10;
const NAMES_MAX: usize = 12;
const TITLE_MAX: usize = 140;
const LOG_LINE_MAX: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MessageStatus {
    Firing,
    Resolved,
    Deployed,
    Test,
}

/// As JSON, it is the body of a webhook.
#[derive(Clone, Debug, Serialize)]
pub struct Message {
    /// A message that is sent again has the same one.
    pub id: String,
    pub status: MessageStatus,
    pub severity: Severity,
    pub title: String,
    pub text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    pub problems: Vec<Entry>,
    /// The deployment that has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<Deployment>,
}

/// An incident as an audience may see it.
#[derive(Clone, Debug, Serialize)]
pub struct Entry {
    #[serde(flatten)]
    pub incident: Incident,
    /// The other objects whose problems it explains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affected: Vec<String>,
    /// The end of the pod's log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

impl Entry {
    pub fn of(
        incident: &Incident,
        all: &Incidents,
        audience: Audience<'_>,
        dashboard: Option<&str>,
    ) -> Self {
        let later = all.range(incident.id..).map(|(_, other)| other);
        let children = later.filter(|it| it.ancestors(all).any(|parent| parent.id == incident.id));
        let children = children.filter(|child| child.is_open() && audience.sees(child));
        let mut affected = Vec::from_iter(children.map(|child| child.problem.subject.to_string()));
        affected.sort();
        affected.dedup();

        let mut incident = Incident { parent: None, ..incident.clone() };
        let problem = &mut incident.problem;
        // What is read from nodes or their volumes may name anything in the cluster.
        let is_of_cluster =
            |plural: &String| resource::ALL.iter().any(|it| it.plural == plural && !it.namespaced);
        if audience.namespace.is_some() && problem.needs.iter().any(is_of_cluster) {
            "Ask a cluster administrator for the cause".clone_into(&mut problem.cause);
        }
        (problem.needs, problem.is_sampled) = (Vec::new(), false);
        problem.changes.iter_mut().for_each(|change| change.needs.clear());

        let subject = &problem.subject;
        let open = [&subject.kind, &subject.namespace, &subject.name].map(encode).join("/");
        let link = dashboard.map(|dashboard| format!("{dashboard}?open={open}"));
        Self { incident, affected, log: Vec::new(), link }
    }

    /// As in `shop/cart: crashing`.
    pub(crate) fn headline(&self) -> String {
        let Problem { subject, verdict, .. } = &self.incident.problem;
        one_line(&format!("{subject}: {}", clause(verdict)))
    }

    pub(crate) fn details(&self) -> String {
        let (incident, began) = (&self.incident, self.incident.began());
        let cause = &incident.problem.cause;
        let mut lines = match incident.ended {
            None => vec![format!("{cause}."), format!("Since {}.", clock(began))],
            Some(ended) => {
                let end = match incident.outcome {
                    Some(Outcome::Deleted) => "Removed",
                    Some(Outcome::Worsened) => "Became a failure",
                    Some(Outcome::Superseded) => "Replaced by another failure",
                    _ => "Resolved",
                };
                let lasted = format_span(ended.as_second() - began.as_second());
                vec![
                    format!("{end} at {}, after {lasted}.", clock(ended)),
                    format!("The cause was: {}.", clause(cause)),
                ]
            }
        };

        if incident.is_open() {
            let sites = &incident.problem.sites;
            lines.extend(
                sites.first().map(|_| format!("Visitors are getting errors on {}.", names(sites))),
            );
            lines.extend(
                incident.problem.deployment.iter().map(|deployment| format!("{deployment}.")),
            );
            lines.extend(incident.problem.changes.iter().map(|change| {
                let seconds = began.as_second() - change.at.as_second();
                let lead = if seconds > 0 { format_span(seconds) } else { "Just".to_owned() };
                format!("{lead} before, {}: {}.", change.subject, change.what)
            }));
            lines.extend(
                (!self.affected.is_empty())
                    .then(|| format!("Affected: {}.", names(&self.affected))),
            );
            lines.extend((incident.repeats > 0).then(|| {
                "This problem keeps coming back, so it will take longer to be marked as resolved."
                    .to_owned()
            }));
        }
        lines.extend(self.log.first().map(|_| "The end of its log:".to_owned()));
        lines.extend(self.log.iter().map(|line| format!("  {}", cut_at(line, LOG_LINE_MAX))));
        Vec::from_iter(lines.iter().map(|line| one_line(line))).join("\n")
    }
}

impl Message {
    /// `entries` are all open or all ended, and not empty. `channel` is a uid.
    pub fn of(entries: Vec<Entry>, channel: &str, dashboard: Option<&str>) -> Self {
        let is_firing = entries.iter().any(|entry| entry.incident.is_open());
        let (title, text, link) = match &entries[..] {
            [only] => (only.headline(), only.details(), only.link.clone()),
            all => {
                let subjects =
                    Vec::from_iter(all.iter().map(|it| it.incident.problem.subject.to_string()));
                let described = all.iter().take(DESCRIBED_MAX);
                let mut parts = Vec::from_iter(
                    described.map(|it| format!("{}\n{}", it.headline(), it.details())),
                );
                let others = subjects.get(DESCRIBED_MAX..).filter(|others| !others.is_empty());
                parts.extend(others.map(|others| one_line(&format!("Also: {}.", names(others)))));
                let title = format!("{} problems: {}", all.len(), names(&subjects));
                (one_line(&title), parts.join("\n\n"), dashboard.map(str::to_owned))
            }
        };

        let (status, word, prefix) = match is_firing {
            true => (MessageStatus::Firing, "firing", ""),
            false => (MessageStatus::Resolved, "resolved", "Resolved: "),
        };
        let ids = entries.iter().map(|entry| entry.incident.id);
        let (first, last) = (ids.clone().min().unwrap_or(0), ids.max().unwrap_or(0));
        Self {
            id: format!("{word}-{first}-{last}-{}.{channel}", entries.len()),
            status,
            severity: entries
                .iter()
                .map(|it| it.incident.problem.severity)
                .max()
                .unwrap_or_default(),
            title: cut_at(&format!("{prefix}{title}"), TITLE_MAX),
            text,
            link,
            problems: entries,
            deployment: None,
        }
    }

    /// That the current deployment of a stack has succeeded. `channel` is a uid.
    pub(crate) fn live(
        stack: &Stack,
        deployment: Deployment,
        channel: &str,
        dashboard: Option<&str>,
    ) -> Self {
        let Deployment { stack: name, number, .. } = &deployment;
        let mut lines = vec![one_line(&format!("{deployment}."))];
        lines.extend(stack.status.urls.iter().take(NAMES_MAX).map(|url| one_line(url)));

        let namespace = words::text(&stack.metadata.namespace);
        Self {
            id: format!("deployed-{}-{number}.{channel}", words::text(&stack.metadata.uid)),
            status: MessageStatus::Deployed,
            severity: Severity::Warning,
            title: format!("stack {name}: deployment {number} is live"),
            text: lines.join("\n"),
            link: dashboard.map(|dashboard| format!("{dashboard}?open=Stack/{namespace}/{name}")),
            problems: Vec::new(),
            deployment: Some(deployment),
        }
    }

    pub(crate) fn test(namespace: Option<&str>, dashboard: Option<String>, now: Timestamp) -> Self {
        let scope = namespace.map_or("the cluster".to_owned(), |it| format!("the namespace {it}"));
        Self {
            id: format!("test-{}", now.as_nanosecond()),
            status: MessageStatus::Test,
            severity: Severity::Warning,
            title: "Test message from Pontoon".to_owned(),
            text: format!(
                "You'll get an alert here when something in {scope} breaks, and another when it's \
                 resolved."
            ),
            link: dashboard,
            problems: Vec::new(),
            deployment: None,
        }
    }
}

/// A text without control characters, and without those that reorder it.
fn one_line(text: &str) -> String {
    let is_hidden =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(is_hidden, " ")
}

fn names(all: &[String]) -> String {
    match all.split_at_checked(NAMES_MAX).filter(|(_, others)| !others.is_empty()) {
        Some((first, others)) => format!("{} and {} more", first.join(", "), others.len()),
        None => all.join(", "),
    }
}

fn clock(time: Timestamp) -> String {
    time.strftime("%F %T UTC").to_string()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use pontoon_index::problem::Change;

    use super::*;
    use crate::tracker::tests::{at, problem};

    pub(crate) const DASHBOARD: &str = "https://ui.test/ui/";

    pub(crate) fn incident(id: u64, name: &str, cause: &str) -> Incident {
        let (verdict, cause) = ("Crashing".to_owned(), cause.to_owned());
        let problem = Problem { verdict, cause, since: Some(at(0)), ..problem(name) };
        Incident { id, problem, opened: at(5), ..Incident::default() }
    }

    /// The message about the first `count` incidents.
    pub(crate) fn message(all: &[Incident], count: usize, namespace: Option<&str>) -> Message {
        let map = Incidents::from_iter(all.iter().map(|it| (it.id, Arc::new(it.clone()))));
        let entry = |it| {
            Entry::of(it, &map, Audience { namespace, ..Audience::default() }, Some(DASHBOARD))
        };
        Message::of(all[..count].iter().map(entry).collect(), "uid", Some(DASHBOARD))
    }

    #[test]
    fn a_message_says_what_since_when_why_and_what_changed() {
        let mut cart = incident(1, "shop/cart", "Container cart exited with code 3");
        let (subject, what) = (cart.problem.subject.clone(), "image cart:6 → cart:7".to_owned());
        cart.problem.changes = vec![Change { subject, at: at(-180), what, ..Change::default() }];
        let site = Incident { parent: Some(1), ..incident(2, "shop/site", "") };

        let firing = message(&[cart.clone(), site], 1, None);
        assert_eq!(firing.title, "shop/cart: crashing");
        assert_eq!(firing.link.unwrap(), "https://ui.test/ui/?open=Deployment/shop/cart");
        assert_eq!(
            firing.text,
            "Container cart exited with code 3.\nSince 2027-01-15 08:00:00 UTC.\n\
             3 minutes before, shop/cart: image cart:6 → cart:7.\nAffected: shop/site."
        );

        let over = message(&[Incident { ended: Some(at(90)), ..cart }], 1, None);
        assert_eq!(over.title, "Resolved: shop/cart: crashing");
        assert!(
            over.text.starts_with("Resolved at 2027-01-15 08:01:30 UTC, after 90 s."),
            "{}",
            over.text
        );
    }

    #[test]
    fn a_message_names_the_deployment_its_author_and_its_commit() {
        let mut cart = incident(1, "shop/cart", "Container cart exited with code 3");
        let [stack, user, commit] = ["shop", "kim", "0123456789abcdef"].map(str::to_owned);
        cart.problem.deployment = Some(Deployment { stack, number: 7, user, commit });

        let text = message(&[cart], 1, None).text;
        let line = "\nDeployment 7 of stack shop, by kim, from commit 0123456789ab.";
        assert!(text.ends_with(line), "{text}");
    }

    #[test]
    fn a_message_about_an_app_names_its_sites() {
        let mut cart = incident(1, "shop/cart", "Container cart is not ready");
        cart.problem.sites = vec!["shop.test".to_owned()];

        let text = message(&[cart], 1, None).text;
        assert!(text.ends_with("\nVisitors are getting errors on shop.test."), "{text}");
    }

    #[test]
    fn a_namespace_learns_nothing_of_the_cluster() {
        let mut db = incident(1, "shop/db", "The bucket SECRET is full");
        db.problem.needs = vec!["persistentvolumes".to_owned()];
        let all = [db, Incident { parent: Some(1), ..incident(2, "bank/SECRET", "") }];

        let json = |namespace| serde_json::to_string(&message(&all, 1, namespace)).unwrap();
        assert_eq!(json(None).matches("SECRET").count(), 4);
        assert!(!json(Some("shop")).contains("SECRET"));
    }
}
