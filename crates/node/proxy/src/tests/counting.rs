//! What requests are counted by.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Setup, TEST_TIMEOUT, echo, eventually, ingress};

#[test]
fn requests_are_counted_by_the_table_and_never_by_what_a_client_sends() {
    let ingresses = [ingress("a", "a.test/", &[]), ingress("any", "*.b.test/", &[])];
    let proxy = Setup { ingresses: ingresses.to_vec(), ..Setup::default() }.start();
    for host in ["a.test", "x.b.test", "y.b.test", "x.test", "y.test", "z.test"] {
        proxy.send(&format!("GET /{host} HTTP/1.1\r\nHost: {host}\r\n\r\n"));
    }
    let (began, mut counted) = (Instant::now(), BTreeMap::<String, crate::Requests>::new());
    while counted.values().map(|requests| requests.durations.count()).sum::<u64>() < 6 {
        assert!(began.elapsed() < TEST_TIMEOUT, "{counted:?}");
        std::thread::park_timeout(Duration::from_millis(20));
        for (key, requests) in proxy.shared.counts.take(0).requests {
            let key = format!("{:?} {} {}", key.host, key.source, key.backend);
            counted.entry(key).or_default().add(&requests);
        }
    }
    let counted = Vec::from_iter(counted.iter().map(|(key, one)| (key.as_str(), one.classes)));
    let expected = [
        ("None  ", [0, 0, 0, 3, 0]),
        (r#"Some("*.b.test") default/any default/web:80"#, [0, 0, 0, 0, 2]),
        (r#"Some("a.test") default/a default/web:80"#, [0, 0, 0, 0, 1]),
    ];
    assert_eq!(counted, expected);
}

#[test]
fn a_claim_of_https_is_not_trusted_but_is_counted_and_told_to_a_check() {
    let proxy = Setup::plain(echo().0, &[("force-ssl-redirect", "true")]).start();
    let checked = proxy.get("/", "Pontoon-Check: 1\r\n");
    assert_eq!(checked.headers("pontoon-check"), ["routed"]);
    let counted = eventually(|| proxy.shared.counts.take(0).requests.pop());
    assert!(!counted.1.may_loop);

    let claim = "X-Forwarded-Proto: https\r\n";
    let visited = proxy.get("/", claim);
    assert_eq!((visited.status(), visited.headers("pontoon-check").len()), (308, 0));
    let checked = proxy.get("/", &format!("Pontoon-Check: 1\r\n{claim}"));
    assert_eq!(checked.headers("pontoon-check"), ["untrusted-proxy=127.0.0.1"]);
    let counted = eventually(|| proxy.shared.counts.take(0).requests.pop());
    assert!(counted.1.may_loop);
}

#[test]
fn forwarded_requests_are_counted_by_path_pattern() {
    let redirecting = ingress("b", "b.test/", &[("force-ssl-redirect", "true")]);
    let proxy = Setup::new(echo().0, &[ingress("a", "a.test/", &[]), redirecting]).start();
    for path in ["/orders/1?token=secret", "/orders/2"] {
        assert_eq!(proxy.get(path, "").status(), 200);
    }
    assert_eq!(proxy.send("GET /orders/3 HTTP/1.1\r\nHost: b.test\r\n\r\n").status(), 308);

    let mut rows = BTreeMap::<String, u64>::new();
    eventually(|| {
        for (site, counted) in proxy.shared.counts.take(0).paths {
            let named = counted.paths.iter().map(|(path, row)| (path.as_str(), row.tally));
            for (path, tally) in named.chain([("other", counted.other)]) {
                let key = format!("{} {} {path}", site.ingress, site.host);
                *rows.entry(key).or_default() += tally.requests();
            }
        }
        (rows.values().sum::<u64>() == 3).then_some(())
    });
    let rows = rows.iter().map(|(key, requests)| (key.as_str(), *requests));
    let expected = [("default/a a.test /orders/:id", 2), ("default/b b.test other", 1)];
    assert_eq!(Vec::from_iter(rows.filter(|(_, requests)| *requests > 0)), expected);
}
