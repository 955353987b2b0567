//! Reports a site that redirects to itself, because an untrusted proxy forwards HTTPS requests to
//! port 80.
//!
//! Any visitor can send `X-Forwarded-Proto: https`, so such a request only makes its site a
//! suspect. The node then requests the site's public URL itself, and reports only what it sees
//! there. Visitors can't choose the URL, the message, or how often the node checks.

use std::time::Duration;

use http::Uri;
use pontoon_agent_state::{ProblemKind, Problems};
use pontoon_dial::tls::{self, Trust};
use pontoon_http::site_check::{Echo, Visit, explain_loop};
use pontoon_proxy::{CountKey, Counts};
use pontoon_routes::table::{HTTPS_PORT, PathMatch, RouteTable};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The pause after each check.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

struct Suspect {
    /// The key in the route table.
    host: String,
    url: Uri,
}

#[derive(Default)]
struct Sites {
    /// The sites that the proxy has redirected suspiciously since the last check.
    suspects: Vec<Suspect>,
    /// The host that is being checked, until it leaves the route table.
    checked: Option<String>,
}

/// Connects the task that keeps the proxy with the one that checks sites. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct RedirectLoops(watch::Sender<Sites>);

impl RedirectLoops {
    /// Takes the suspects from the proxy's latest counts.
    pub(super) fn add(&self, counts: &Counts, table: &RouteTable) {
        let suspicious = counts.requests.iter().filter(|(_, requests)| requests.may_loop);
        let suspects = Vec::from_iter(suspicious.filter_map(|(key, _)| suspect(key, table)));
        if !suspects.is_empty() {
            self.0.send_modify(|sites| sites.suspects = suspects);
        }
    }

    /// Stops checking a host that the node no longer serves.
    pub(super) fn retain(&self, table: &RouteTable) {
        self.0.send_if_modified(|sites| {
            sites.suspects.retain(|suspect| table.hosts.contains_key(&suspect.host));
            sites.checked.take_if(|host| !table.hosts.contains_key(host.as_str()));
            // Nobody waits for a removal.
            false
        });
    }

    /// Checks one suspect at a time, and keeps checking a site for as long as it loops.
    pub(super) async fn report<F: Future<Output = Option<String>>>(
        &self,
        problems: &Problems,
        check: impl Fn(Uri) -> F,
    ) {
        let mut changes = self.0.subscribe();
        // The suspects take turns, so that forged requests for one site can't hide another's loop.
        let mut turn = 0_usize;
        while changes.wait_for(|sites| !sites.suspects.is_empty()).await.is_ok() {
            turn = turn.wrapping_add(1);
            let mut suspects = self.0.send_replace(Sites::default()).suspects;
            let Some(index) = turn.checked_rem(suspects.len()) else { continue };
            let Suspect { host, url } = suspects.swap_remove(index);
            self.0.send_modify(|sites| sites.checked = Some(host));

            while let Some(problem) = check(url.clone()).await {
                problems.set(ProblemKind::RedirectLoop, Some(problem));
                sleep(CHECK_INTERVAL).await;
                if self.0.borrow().checked.is_none() {
                    break;
                }
            }
            problems.set(ProblemKind::RedirectLoop, None);
            sleep(CHECK_INTERVAL).await;
        }
    }
}

fn suspect(key: &CountKey, table: &RouteTable) -> Option<Suspect> {
    let host = key.host.as_deref().filter(|host| !host.is_empty())?;
    let route = table.hosts.get(host)?.routes.iter().find(|route| route.source == key.source)?;
    let path = match &route.path {
        PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::StartsWith(path) => path,
        PathMatch::Regex(_) => "",
    };
    let url = format!("https://{}{path}", host.replace('*', "pontoon-check")).parse().ok()?;
    Some(Suspect { host: host.to_owned(), url })
}

/// Requests a URL, and describes its loop if it has one.
pub(super) async fn check(url: Uri) -> Option<String> {
    let host = url.host()?;
    let visiting = async {
        let stream = pontoon_egress::connect_directly(host, HTTPS_PORT).await?;
        // The request has no secret, and the site may not have its certificate yet.
        let stream = tls::connect(stream, host, Trust::Any, &[]).await?;
        Visit::send(Box::new(stream), &url).await
    };
    let visit = timeout(CHECK_TIMEOUT, visiting).await.ok()?.ok()?;
    let is_loop = matches!(visit.echo?, Echo::UntrustedProxy(_)) && visit.redirect? == url;
    // The domain's owner can forge the response, so never advise trusting the address in it.
    is_loop.then(|| explain_loop(&url, None))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_confirmed_loop_is_a_problem_and_a_flood_causes_few_checks() {
        let loops = RedirectLoops::default();
        let problems = Problems::default();
        let is_looping = Cell::new(false);
        let checks = Cell::new(0);
        let check = |url: Uri| {
            checks.set(checks.get() + 1);
            let is_found = is_looping.get() && url.host() == Some("b.test");
            std::future::ready(is_found.then(|| "a loop".to_owned()))
        };
        let flood = async || {
            for _ in 0..4 * CHECK_INTERVAL.as_secs() {
                let suspects = ["a.test", "b.test"].map(|host| Suspect {
                    host: host.to_owned(),
                    url: format!("https://{host}").parse().unwrap(),
                });
                loops.0.send_modify(|sites| sites.suspects = suspects.into());
                sleep(Duration::from_secs(1)).await;
            }
        };

        let visits = async {
            flood().await;
            assert!(problems.all().is_empty() && (1..=5).contains(&checks.get()));
            is_looping.set(true);
            flood().await;
            assert_eq!(problems.all()[&ProblemKind::RedirectLoop], "a loop");
            is_looping.set(false);
            sleep(2 * CHECK_INTERVAL).await;
            assert!(problems.all().is_empty());

            // A site that is removed is no problem, whatever its domain does now.
            is_looping.set(true);
            flood().await;
            assert!(!problems.all().is_empty());
            loops.retain(&RouteTable::default());
            sleep(4 * CHECK_INTERVAL).await;
            assert!(problems.all().is_empty());
        };
        tokio::select! {
            () = loops.report(&problems, check) => panic!("the check has ended"),
            () = visits => {}
        }
    }
}
