//! Query parameters of the node API.

use std::str::FromStr;

use jiff::{SignedDuration, Timestamp};
use pontoon_logs::LogOptions;
use pontoon_streaming::RequestedStreams;

use crate::access::ExecOptions;

/// The parameters of a request.
#[derive(Debug, PartialEq)]
pub(super) struct NodeApiQuery(pontoon_http::UrlQuery);

impl NodeApiQuery {
    /// Parses a query string, if it is valid.
    pub(super) fn parse(text: &str) -> Option<Self> {
        pontoon_http::UrlQuery::parse(text).map(Self)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.first(name).map(String::as_str)
    }

    /// Whether a flag is present and its value is not `false` or `0`.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !matches!(value, "false" | "0"))
    }

    /// Parses the value of a parameter; `None` if it is absent or empty.
    fn value<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let Some(text) = self.get(name).filter(|text| !text.is_empty()) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| format!("{name}: {text:?} is not valid"))
    }

    /// The log options of a request at `now`, or why they are invalid.
    pub(super) fn log_options(&self, now: Timestamp) -> Result<LogOptions, String> {
        let since_time = self.value::<Timestamp>("sinceTime")?;
        let since_seconds = self
            .value::<u32>("sinceSeconds")?
            .and_then(|seconds| now.checked_sub(SignedDuration::from_secs(seconds.into())).ok());
        Ok(LogOptions {
            follow: self.is_set("follow"),
            tail: self.value("tailLines")?,
            since: since_time.or(since_seconds),
            previous: self.is_set("previous"),
            timestamps: self.is_set("timestamps"),
            limit_bytes: self.value("limitBytes")?,
            entries: false,
        })
    }

    /// The exec options of a request, or why they are invalid.
    pub(super) fn exec_options(&self) -> Result<ExecOptions, String> {
        let command: Vec<String> = self.0.all("command").cloned().collect();
        if command.is_empty() {
            return Err("you must specify at least 1 command for the container".to_owned());
        }
        if command.iter().any(|word| word.contains('\0')) {
            return Err("the command contains a NUL byte".to_owned());
        }
        Ok(ExecOptions { command, stdin: self.is_set("stdin"), tty: self.is_set("tty") })
    }

    /// The streams of a command that the client opens.
    pub(super) fn streams(&self) -> RequestedStreams {
        RequestedStreams {
            stdin: self.is_set("stdin"),
            stdout: self.is_set("stdout"),
            stderr: self.is_set("stderr"),
            tty: self.is_set("tty"),
        }
    }

    /// The ports to forward, or why they are invalid.
    pub(super) fn ports(&self) -> Result<Vec<u16>, String> {
        let parse = |text: &String| {
            let port = text.parse::<u16>().ok().filter(|port| *port != 0);
            port.ok_or_else(|| format!("ports: {text:?} is not valid"))
        };
        self.0.all("ports").map(parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::proptest;

    fn parse(text: &str) -> NodeApiQuery {
        NodeApiQuery::parse(text).unwrap()
    }

    #[test]
    fn log_options_are_read_and_checked() {
        let now = Timestamp::from_second(1000).unwrap();
        let options = parse("follow=true&tailLines=5&sinceSeconds=60&timestamps&previous=false");
        let expected = LogOptions {
            follow: true,
            tail: Some(5),
            since: Timestamp::from_second(940).ok(),
            timestamps: true,
            ..LogOptions::default()
        };
        assert_eq!(options.log_options(now), Ok(expected));
        let since = parse("sinceTime=1970-01-01T00%3A00%3A07Z").log_options(now).unwrap();
        assert_eq!(since.since, Timestamp::from_second(7).ok());
        for wrong in ["tailLines=x", "tailLines=-1", "sinceTime=yesterday", "limitBytes=1k"] {
            assert!(parse(wrong).log_options(now).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_command_consists_of_all_its_parameters_in_order() {
        let options =
            parse("command=sh&command=-c&command=echo+a%2Bb&stdin=1&tty=true").exec_options();
        let expected = ExecOptions {
            command: vec!["sh".into(), "-c".into(), "echo a+b".into()],
            stdin: true,
            tty: true,
        };
        assert_eq!(options, Ok(expected));
        let streams = parse("stdin=1&stdout=0&stderr&tty=false").streams();
        let expected =
            RequestedStreams { stdin: true, stderr: true, ..RequestedStreams::default() };
        assert_eq!(streams, expected);
        assert!(parse("stdin=1").exec_options().is_err());
        assert!(parse("command=a%00").exec_options().is_err());
    }

    #[test]
    fn ports_are_checked() {
        assert_eq!(parse("ports=80&ports=8080").ports(), Ok(vec![80, 8080]));
        assert_eq!(parse("x=1").ports(), Ok(vec![]));
        for wrong in ["ports=0", "ports=65536", "ports=http", "ports=80,81", "ports="] {
            assert!(parse(wrong).ports().is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "[%a-f0-9=&+ä]{0,40}") {
            if let Some(query) = NodeApiQuery::parse(&text) {
                drop((query.exec_options(), query.log_options(Timestamp::UNIX_EPOCH)));
            }
        }
    }
}
