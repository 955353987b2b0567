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

/// The sites that the proxy has redirected suspiciously in its latest counts.
pub(super) fn suspects(counts: &Counts, table: &RouteTable) -> Vec<Uri> {
    let suspicious = counts.requests.iter().filter(|(_, requests)| requests.may_loop);
    suspicious.filter_map(|(key, _)| url_of(key, table)).collect()
}

fn url_of(key: &CountKey, table: &RouteTable) -> Option<Uri> {
    let host = key.host.as_deref().filter(|host| !host.is_empty())?;
    let route = table.hosts.get(host)?.routes.iter().find(|route| route.source == key.source)?;
    let path = match &route.path {
        PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::StartsWith(path) => path,
        PathMatch::Regex(_) => "",
    };
    format!("https://{}{path}", host.replace('*', "pontoon-check")).parse().ok()
}

/// Checks one suspect at a time, and keeps checking a site for as long as it loops.
pub(super) async fn report<F: Future<Output = Option<String>>>(
    mut suspects: watch::Receiver<Vec<Uri>>,
    problems: &Problems,
    check: impl Fn(Uri) -> F,
) {
    // The suspects take turns, so that forged requests for one site can't hide another's loop.
    let mut turn = 0_usize;
    while suspects.changed().await.is_ok() {
        turn = turn.wrapping_add(1);
        let suspect = {
            let all = suspects.borrow_and_update();
            turn.checked_rem(all.len()).map(|index| all[index].clone())
        };
        let Some(url) = suspect else { continue };
        loop {
            let problem = check(url.clone()).await;
            let is_looping = problem.is_some();
            problems.set(ProblemKind::RedirectLoop, problem);
            sleep(CHECK_INTERVAL).await;
            if !is_looping {
                break;
            }
        }
    }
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
    let Echo::UntrustedProxy(peer) = visit.echo? else { return None };
    (visit.redirect? == url).then(|| explain_loop(&url, peer))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_confirmed_loop_is_a_problem_and_a_flood_causes_few_checks() {
        let (suspects, watched) = watch::channel(Vec::new());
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
                suspects.send_replace(
                    ["https://a.test", "https://b.test"].map(Uri::from_static).to_vec(),
                );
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
        };
        tokio::select! {
            () = report(watched, &problems, check) => panic!("the check has ended"),
            () = visits => {}
        }
    }
}
