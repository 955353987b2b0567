//! Tests of the archive and the search together, on real files.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use flate2::{Compression, GzBuilder};
use proptest::prelude::{any, prop, prop_assert_eq, proptest};
use serde_json::json;

use super::*;
use crate::ArchiveLimits;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

fn origin(namespace: &str, pod: &str) -> LogOrigin {
    let [namespace, app, pod, container] = [namespace, "web", pod, "c"].map(str::to_owned);
    LogOrigin { namespace, app, pod, container }
}

fn query() -> LogQuery {
    LogQuery { namespace: "shop".to_owned(), name: "web".to_owned(), ..LogQuery::default() }
}

/// Writes a file in the format of CRI (0), in Docker's (1), or in that one compressed (2).
fn write(path: &Path, format: u8, lines: &[(i64, String)]) {
    let entry = |(second, text): &(i64, String)| {
        let time = format!("{:.9}", at(*second));
        match format {
            0 => format!("{time} stdout F {text}\n"),
            _ => format!(
                "{}\n",
                json!({"log": format!("{text}\n"), "stream": "stdout", "time": time})
            ),
        }
    };
    let (text, mut file) =
        (String::from_iter(lines.iter().map(entry)), File::create(path).unwrap());
    if format == 2 {
        let mut encoder = GzBuilder::new().comment("7").write(&file, Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
    } else {
        file.write_all(text.as_bytes()).unwrap();
    }
    file.set_modified(at(lines.last().map_or(0, |line| line.0)).into()).unwrap();
}

/// The lines of a search as `POD TEXT`. Checks that no line breaks an earlier promise.
fn found(archive: &LogArchive, present: &[(LogOrigin, PathBuf)], query: &LogQuery) -> Vec<String> {
    let mut search = Search::new(archive, present.to_vec(), query).unwrap();
    let result = Vec::from_iter(std::iter::from_fn(|| search.next_chunk().unwrap()).flatten());
    let result = String::from_utf8(result).unwrap();
    assert!(result.lines().map(|line| &line[..TIME_BYTES]).is_sorted(), "{result}");

    let words = result.lines().map(|line| Vec::from_iter(line.splitn(5, ' ')));
    words.filter(|words| words.len() == 5).map(|it| format!("{} {}", it[1], it[4])).collect()
}

fn lines(all: &[(i64, &str)]) -> Vec<(i64, String)> {
    all.iter().map(|(second, text)| (*second, (*text).to_owned())).collect()
}

#[test]
fn a_log_outlives_its_files_and_no_line_is_found_twice() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, newest) = (LogArchive::new(dir.path()), dir.path().join("0.log"));
    write(&dir.path().join("0.log.1"), 0, &lines(&[(1, "one"), (2, "two")]));
    write(&newest, 0, &lines(&[(9, "three")]));
    let present = [(origin("shop", "p"), newest.clone())];
    let all = ["p one", "p two", "p three"];

    archive.keep_rotated(&present[0].0, &newest, at(10)).unwrap();
    assert!(!archive.take_growth(), "the rotation is older");
    archive.keep_rotated(&present[0].0, &newest, at(9)).unwrap();
    assert!(archive.take_growth());
    assert_eq!(found(&archive, &present, &query()), all);
    assert_eq!(found(&archive, &[], &query()), all[..2]);

    archive.keep(&present[0].0, &newest).unwrap();
    files_of(&newest).iter().for_each(|file| fs::remove_file(file).unwrap());
    assert_eq!(found(&LogArchive::new(dir.path()), &present, &query()), all);

    let limits = ArchiveLimits { bytes: 1 << 20, age: SignedDuration::from_secs(10) };
    archive.trim(limits, at(20)).unwrap();
    assert_eq!(fs::read_dir(archive.path()).unwrap().count(), 0);
}

#[test]
fn a_search_stays_in_its_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, log) = (LogArchive::new(dir.path()), dir.path().join("0.log"));
    write(&log, 0, &lines(&[(1, "secret")]));
    let present = [(origin("bank", "p"), log.clone())];
    archive.keep(&present[0].0, &log).unwrap();

    assert_eq!(found(&archive, &present, &query()), [""; 0]);
    let in_bank = LogQuery { namespace: "bank".to_owned(), ..query() };
    assert_eq!(found(&archive, &present, &in_bank), ["p secret"]);
}

#[test]
fn damage_in_a_file_hides_no_later_line() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, log) = (LogArchive::new(dir.path()), dir.path().join("0.log"));
    let entry = |second: i64, text: &str| format!("{:.9} stdout F {text}\n", at(second));
    fs::write(&log, entry(1, "one") + &"\0".repeat(3 << 20) + "\n" + &entry(2, "two") + "cut")
        .unwrap();

    assert_eq!(found(&archive, &[(origin("shop", "p"), log)], &query()), ["p one", "p two"]);
}

#[test]
fn entries_are_found_across_blocks_in_each_format() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, log) = (LogArchive::new(dir.path()), dir.path().join("0.log"));
    let lengths = (0..600).chain([40_000, 100_000, 0]);
    let all = Vec::from_iter(lengths.map(|length| (1, "x".repeat(length) + "\"End\"")));
    let expected = Vec::from_iter(all.iter().map(|(_, text)| format!("p {text}")));
    let query = LogQuery { grep: "\"eND".to_owned(), ignores_case: true, ..query() };

    for format in 0..3 {
        write(&log, format, &all);
        let found = found(&archive, &[(origin("shop", "p"), log.clone())], &query);
        assert!(found == expected, "format {format}: {} lines", found.len());
    }
}

#[test]
fn a_text_is_a_regular_expression_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, log) = (LogArchive::new(dir.path()), dir.path().join("0.log"));
    let all = lines(&[(1, "für Order=10"), (2, "für order=100"), (3, "für order=(10|20)$")]);

    for format in 0..3 {
        write(&log, format, &all);
        let search = |is_regex| {
            let grep = "für order=(10|20)$".to_owned();
            let query = LogQuery { grep, is_regex, ignores_case: true, ..query() };
            found(&archive, &[(origin("shop", "p"), log.clone())], &query)
        };
        assert_eq!(search(true), ["p für Order=10"]);
        assert_eq!(search(false), ["p für order=(10|20)$"]);
    }
}

proptest! {
    #[test]
    fn a_search_finds_what_a_filter_of_all_lines_does(
        files in prop::collection::vec(
            (0..3_u8, any::<bool>(), prop::collection::vec((0..20_i64, "[aAt\" \\\\ü]{0,5}"), 0..8)),
            0..5,
        ),
        grep in "[aAt\" \\\\ü]{0,2}",
        ignores_case in any::<bool>(),
        (since, until) in (0..10_i64, 10..20_i64),
        tail in prop::option::of(0..6_usize),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let (archive, mut present, mut all) = (LogArchive::new(dir.path()), Vec::new(), Vec::new());
        for (number, (format, is_gone, mut lines)) in files.into_iter().enumerate() {
            let (log, pod) = (dir.path().join(format!("{number}.log")), format!("p{number}"));
            lines.sort_by_key(|line| line.0);
            write(&log, format, &lines);
            match is_gone {
                true => archive.keep(&origin("shop", &pod), &log).unwrap(),
                false => present.push((origin("shop", &pod), log)),
            }
            let first = lines.first().map(|line| line.0);
            all.extend(lines.into_iter().map(|(second, text)| ((second, first), pod.clone(), text)));
        }

        let fold = |text: &str| if ignores_case { text.to_ascii_lowercase() } else { text.to_owned() };
        all.retain(|(key, _, text)| (since..=until).contains(&key.0) && fold(text).contains(&fold(&grep)));
        all.sort_by_key(|line| line.0);
        let newest = all.iter().skip(all.len().saturating_sub(tail.unwrap_or(usize::MAX)));
        let expected = Vec::from_iter(newest.map(|(_, pod, text)| format!("{pod} {text}")));

        let (since, until) = (Some(at(since)), Some(at(until)));
        let query = LogQuery { grep, ignores_case, since, until, tail, ..query() };
        prop_assert_eq!(found(&archive, &present, &query), expected);
    }
}
