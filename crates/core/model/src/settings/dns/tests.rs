//! Tests of the syntax of the DNS settings, and of how names match.

use std::fmt::Debug;

use proptest::prelude::proptest;

use super::*;

fn addresses(text: &str) -> Target {
    Target::Addresses(text.split(' ').map(|word| word.parse().unwrap()).collect())
}

fn name(text: &str) -> Target {
    Target::Name(text.to_owned())
}

fn problem<T: FromStr<Err = DnsSettingError> + Debug>(text: &str) -> EntryProblem {
    match text.parse::<T>() {
        Err(DnsSettingError::Entry { problem, .. }) => problem,
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn names_resolve_by_the_most_specific_record() {
    let text = "# LAN, and sites\n NAS.Home. = 192.0.2.5 2001:db8::5 # both\n\n\
        files.home=nas.home, *.example.com=@proxy, mail.example.com=@upstream,\n\
        *.apps.test=*.default.svc.cluster.local, *.cdn.test=lb.cdn.test, smtp=mail.example.com";
    let records: Records = text.parse().unwrap();
    for (asked, expected) in [
        ("nas.home", Some(addresses("192.0.2.5 2001:db8::5"))),
        ("files.home", Some(addresses("192.0.2.5 2001:db8::5"))),
        ("www.example.com", Some(Target::Proxy)),
        ("web.apps.test", Some(name("web.default.svc.cluster.local"))),
        ("a.cdn.test", Some(name("lb.cdn.test"))),
        ("smtp", Some(name("mail.example.com"))),
        ("mail.example.com", None),
        ("example.com", None),
        ("github.com.example.com", None),
        ("_acme-challenge.example.com", None),
        ("", None),
    ] {
        assert_eq!(records.resolve(asked), expected, "{asked}");
    }
}

#[test]
fn invalid_records_say_what_is_wrong() {
    for (text, expected) in [
        ("a.test=192.0.2.1,192.0.2.2", EntryProblem::Syntax),
        ("a.test=192.0.2.1 b.test=192.0.2.2", EntryProblem::Syntax),
        ("*=192.0.2.1", EntryProblem::RecordName),
        ("a.*.test=192.0.2.1", EntryProblem::RecordName),
        ("192.0.2.1=a.test", EntryProblem::RecordName),
        ("web.default.svc.cluster.local=192.0.2.1", EntryProblem::InCluster),
        ("*.default.svc=192.0.2.1", EntryProblem::InCluster),
        ("a.test=192.0.2.1, A.test.=192.0.2.2", EntryProblem::Duplicate),
        ("a.test=", EntryProblem::Target),
        ("a.test=proxy", EntryProblem::Target),
        ("a.test=192.0.2.300", EntryProblem::Target),
        ("a.test=192.0.2.1:80", EntryProblem::Target),
        ("a.test=*.example.com", EntryProblem::WildcardTarget),
    ] {
        assert_eq!(problem::<Records>(text), expected, "{text}");
    }
}

#[test]
fn loops_and_long_lists_are_rejected() {
    for text in ["a.test=a.test", "a.test=b.test, b.test=a.test"] {
        assert_eq!(text.parse::<Records>(), Err(DnsSettingError::Loop("a.test".to_owned())));
    }
    let chain = |length: usize| {
        let entries = (0..length).map(|at| format!("n{at}.test=n{}.test", at + 1));
        entries.collect::<Vec<_>>().join(",").parse::<Records>()
    };
    assert!(chain(CHAIN_MAX).is_ok());
    assert!(matches!(chain(CHAIN_MAX + 1), Err(DnsSettingError::Loop(_))));
    assert!(matches!(chain(RECORDS_MAX + 1), Err(DnsSettingError::TooLarge { .. })));
}

#[test]
fn the_longest_zone_gets_a_query() {
    let text = "corp.test=192.0.2.1 [2001:db8::1]:5353, www.corp.test=@upstream, .=192.0.2.9:54";
    let zones: ForwardedZones = text.parse().unwrap();
    let find = |name: &str| zones.find(name).map(|(zone, servers)| format!("{zone} {servers:?}"));
    assert_eq!(find("corp.test").unwrap(), "corp.test [192.0.2.1:53, [2001:db8::1]:5353]");
    assert_eq!(find("a.b.corp.test"), find("corp.test"));
    assert_eq!(find("a.www.corp.test"), None);
    assert_eq!(find("notcorp.test").unwrap(), " [192.0.2.9:54]");
}

#[test]
fn invalid_zones_say_what_is_wrong() {
    for (text, expected) in [
        ("*.corp.test=192.0.2.1", EntryProblem::ZoneName),
        ("=192.0.2.1", EntryProblem::ZoneName),
        ("cluster.local=192.0.2.1", EntryProblem::InCluster),
        ("corp.test=ns.corp.test", EntryProblem::Servers),
        ("corp.test=0.0.0.0", EntryProblem::Servers),
        ("corp.test=192.0.2.1:0", EntryProblem::Servers),
        ("corp.test=192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.4", EntryProblem::Servers),
    ] {
        assert_eq!(problem::<ForwardedZones>(text), expected, "{text}");
    }
}

proptest! {
    #[test]
    fn valid_records_never_loop(text in r"((\*\.)?[ab]\.[ab]=(\*\.|[ab]\.)?[ab]\.[ab],){0,4}") {
        if let Ok(records) = text.parse::<Records>() {
            for asked in ["a.a", "b.a", "a.a.b", "b.b.b"] {
                assert!(records.follow(asked).is_ok(), "{asked}");
            }
        }
    }
}
