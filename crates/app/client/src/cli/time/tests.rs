//! Tests of the time spellings, in fixed zones.

use super::*;

/// The clocks change on 28 March and 31 October 2027.
const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
/// Berlin, New York, London, Kathmandu, Lord Howe (changes by 30 minutes), Havana (at midnight).
const ZONES: [&str; 7] = [
    "UTC0",
    BERLIN,
    "EST5EDT,M3.2.0,M11.1.0",
    "GMT0BST,M3.5.0/1,M10.5.0",
    "<+0545>-5:45",
    "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0",
    "CST5CDT,M3.2.0/0,M11.1.0/1",
];
const NOW: &str = "2027-01-03T15:00Z";

fn clock(zone: &str, now: &str) -> Clock {
    Clock { now: now.parse().unwrap(), zone: Some(TimeZone::posix(zone).unwrap()) }
}

fn in_berlin(text: &str, now: &str) -> Result<String, TimeError> {
    parse::past_time(text, &clock(BERLIN, now)).map(|time| time.time.to_string())
}

#[test]
fn a_time_is_local_unless_it_has_a_zone() {
    for (text, expected) in [
        ("14:02", "2027-01-03T13:02:00Z"),
        ("9:05:01.5", "2027-01-03T08:05:01.5Z"),
        ("17:00", "2027-01-02T16:00:00Z"),
        ("14:02 UTC", "2027-01-03T14:02:00Z"),
        ("14:02+02", "2027-01-03T12:02:00Z"),
        ("today", "2027-01-02T23:00:00Z"),
        ("Yesterday 10:00", "2027-01-02T09:00:00Z"),
        ("yesterday 10:00 -0500", "2027-01-02T15:00:00Z"),
        ("2027-01-02", "2027-01-01T23:00:00Z"),
        ("2027-01-02 UTC", "2027-01-02T00:00:00Z"),
        ("2027-01-02 +02:00", "2027-01-01T22:00:00Z"),
        ("2027-01-02T14", "2027-01-02T13:00:00Z"),
        (" 2027-01-02  14:02 ", "2027-01-02T13:02:00Z"),
        ("2027-01-02 14:02:30 UTC", "2027-01-02T14:02:30Z"),
        ("2027-01-02 14:02:30 +0000 UTC", "2027-01-02T14:02:30Z"),
        ("2027-01-02T14:02:30Z", "2027-01-02T14:02:30Z"),
        ("20270102T140230Z", "2027-01-02T14:02:30Z"),
        ("2027-01-02 14:02:30.123456-05", "2027-01-02T19:02:30.123456Z"),
        ("now", "2027-01-03T15:00:00Z"),
        ("0", "2027-01-03T15:00:00Z"),
        ("90s", "2027-01-03T14:58:30Z"),
        ("1h ago", "2027-01-03T14:00:00Z"),
        ("1 day 2 hours ago", "2027-01-02T13:00:00Z"),
        ("1 month ago", "2026-12-03T15:00:00Z"),
    ] {
        assert_eq!(in_berlin(text, NOW).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn a_zone_can_have_a_name() {
    let is_installed = TimeZone::get("Asia/Tokyo").is_ok();
    for text in ["2027-01-02 14:02 Asia/Tokyo", "2027-01-02T14:02[Asia/Tokyo]"] {
        let unknown = TimeError::UnknownZone("Asia/Tokyo".into());
        let expected = if is_installed { Ok("2027-01-02T05:02:00Z".into()) } else { Err(unknown) };
        assert_eq!(in_berlin(text, NOW), expected);
    }
}

#[test]
fn unclear_and_impossible_times_are_errors() {
    for text in ["", "14", "2027", ":30", "UTC", "+1", "é-ü", "2027-01-02 14:02 EST", "9999-12-31"]
    {
        assert_eq!(in_berlin(text, NOW), Err(TimeError::Unknown), "{text}");
    }
    for (text, expected) in [
        ("25:00:00", TimeError::NoSuchTime("25:00:00".into())),
        ("2027-02-30 10:00", TimeError::NoSuchDate("2027-02-30".into())),
        ("01/02/2027", TimeError::NoSuchDate("01/02/2027".into())),
        ("10:00 Mars/Olympus", TimeError::UnknownZone("Mars/Olympus".into())),
    ] {
        assert_eq!(in_berlin(text, NOW), Err(expected));
    }
}

#[test]
fn a_local_time_needs_a_local_zone() {
    let clock = Clock { zone: None, ..clock(BERLIN, NOW) };
    assert_eq!(parse::past_time("10:00", &clock), Err(TimeError::NoLocalZone));
    assert!(["10:00 UTC", "1h"].iter().all(|text| parse::past_time(text, &clock).is_ok()));
}

#[test]
fn a_clock_change_is_never_guessed() {
    for (text, now) in [("2:30", "2027-10-31T12:00Z"), ("2027-10-31 02:30", NOW)] {
        let (first, second) = ("2027-10-31 02:30:00+02:00", "2027-10-31 02:30:00+01:00");
        assert_eq!(in_berlin(text, now), Err(TimeError::Repeated(first.into(), second.into())));
    }
    for (text, now) in [("2:30", "2027-03-28T12:00Z"), ("2027-03-28 02:30", NOW)] {
        let (before, after) = ("2027-03-28 01:30:00+01:00", "2027-03-28 03:30:00+02:00");
        assert_eq!(in_berlin(text, now), Err(TimeError::Skipped(before.into(), after.into())));
    }
}

/// Checks a whole year, in steps that are shorter than any clock change.
#[test]
fn every_printed_time_reads_back_or_is_refused_as_ambiguous() {
    let step = SignedDuration::from_mins(29);
    for name in ZONES {
        let zone = TimeZone::posix(name).unwrap();
        let mut clock = clock(name, NOW);
        let mut refusals = 0;
        for _ in 0..365 * 24 * 60 / 29 {
            clock.now += step;
            let (time, printed) = (clock.now, format_in(clock.now, &zone));
            let read = |text: &str| parse::past_time(text, &clock);
            assert_eq!(read(&printed).unwrap().time, time);

            let day = read(&printed[..10]).unwrap();
            assert!((day.time..=day.backup_limit()).contains(&time), "{printed} in {name}");

            for without_zone in [&printed[..19], &printed[11..19]] {
                match read(without_zone) {
                    Ok(found) => assert_eq!(found.time, time, "{without_zone} in {name}"),
                    Err(TimeError::Repeated(first, second)) => {
                        assert!(printed == first || printed == second, "{printed} in {name}");
                        refusals += 1;
                    }
                    Err(error) => panic!("{without_zone} in {name}: {error}"),
                }
            }
        }
        assert_eq!(refusals > 0, name.contains(','), "{name}");
    }
}

#[test]
fn a_backup_time_is_in_doubt_whenever_the_api_would_read_it_differently() {
    for name in ZONES {
        let zone = TimeZone::posix(name).unwrap();
        for text in ["2027-01-02", "2027-07-02", "2027-01-02T14:30", "2027-07-02 14:30:05Z"] {
            let time = parse::past_time(text, &clock(name, NOW)).unwrap();
            let in_utc: Moment = text.parse().unwrap();
            let is_same = Moment::Until(time.backup_limit()) == in_utc;
            assert_eq!(time.utc_doubt(&zone).is_none(), is_same, "{text} in {name}");

            // The advice gives the runbook's time.
            if !is_same {
                let advised = parse::past_time(&format!("{text} UTC"), &clock(name, NOW)).unwrap();
                assert_eq!(Moment::Until(advised.backup_limit()), in_utc);
            }
        }
    }
}

#[test]
fn only_a_restore_drops_the_fraction_of_a_relative_time() {
    let time = parse::past_time("10m ago", &clock(BERLIN, "2027-01-03T15:00:00.3Z")).unwrap();
    assert_eq!(time.time.to_string(), "2027-01-03T14:50:00.3Z");
    assert_eq!(time.restore_point().to_string(), "2027-01-03T14:50:00Z");
    assert_eq!(time.age(), SignedDuration::from_mins(10));
}

#[test]
fn restores_also_take_latest() {
    assert_eq!("latest".parse(), Ok(BackupTime::Latest));
    assert_eq!("0123ABCD".parse(), Ok(BackupTime::Id("0123abcd".into())));
    assert!(matches!("1d".parse(), Ok(BackupTime::Until(_))));
    assert_eq!("abc".parse::<BackupTime>(), Err(TimeError::UnknownBackup));

    assert!("latest".parse::<RestoreTime>().unwrap().0.is_none());
    assert!(matches!("2999-01-01".parse::<RestoreTime>(), Err(TimeError::Future { .. })));
}
