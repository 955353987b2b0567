//! The query parameters of a request, in Kubernetes' formats.

use std::time::Duration;

use pontoon_go_compat::duration::parse_nanos;
use pontoon_model::status::Status;

/// The parameters in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct KubeQuery(pontoon_http::UrlQuery);

impl KubeQuery {
    /// Fails for an invalid escape and for too many parameters.
    pub(crate) fn parse(text: &str) -> Result<KubeQuery, Status> {
        let query = pontoon_http::UrlQuery::parse(text).map(KubeQuery);
        query.ok_or_else(|| Status::bad_request("the query of the request is not valid"))
    }

    /// The first value of a parameter, unless it is empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.first(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// All values of a parameter.
    pub(crate) fn values<'q>(&'q self, name: &'q str) -> impl Iterator<Item = &'q str> {
        self.0.all(name).map(String::as_str)
    }

    /// A boolean as Kubernetes parses it: true unless absent, `false` or `0`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let value = self.values(name).next();
        value.is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// A non-negative number.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, Status> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let number = text.parse().map_err(|_| {
            Status::bad_request(format!(
                "{name}: Invalid value: \"{text}\": must be a non-negative number"
            ))
        })?;
        Ok(Some(number))
    }

    /// The request's `timeout`, such as `32s`, at most `max`.
    pub(crate) fn deadline(&self, max: Duration) -> Result<Duration, Status> {
        let Some(text) = self.get("timeout") else { return Ok(max) };
        let requested = duration(text).ok_or_else(|| {
            Status::bad_request(format!("invalid timeout specified in the request URL: {text}"))
        })?;
        Ok(if requested.is_zero() { max } else { requested.min(max) })
    }

    /// `timeoutSeconds` of a list or watch, unless it is 0.
    pub(crate) fn timeout(&self) -> Result<Option<Duration>, Status> {
        let seconds = self.number("timeoutSeconds")?;
        Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
    }
}

/// An unsigned duration in Go's format: `1m30s`, `1.5s`, `300ms`, `0`.
fn duration(text: &str) -> Option<Duration> {
    let nanos = parse_nanos(text, &[])?;
    (nanos <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let query = KubeQuery::parse("command=sh&command=-c&command=a+b%26c&tty&x=&n=5").unwrap();
        assert_eq!(query.values("command").collect::<Vec<_>>(), ["sh", "-c", "a b&c"]);
        assert!(query.flag("tty"));
        assert!(!query.flag("stdin"));
        assert_eq!(query.get("x"), None);
        assert_eq!(query.number("n").unwrap(), Some(5));
    }

    #[test]
    fn the_timeout_parameter_limits_a_request() {
        let max = Duration::from_secs(60);
        let deadline =
            |text: &str| KubeQuery::parse(&format!("timeout={text}")).unwrap().deadline(max);
        for (text, millis) in [
            ("32s", 32_000),
            ("1m30s", 60_000),
            ("1.5s", 1500),
            ("300ms", 300),
            ("0", 60_000),
            ("", 60_000),
        ] {
            assert_eq!(deadline(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["5", "-1s", "1x", "s", "1..2s"] {
            assert_eq!(deadline(text).unwrap_err().code, 400, "{text}");
        }
    }

    #[test]
    fn invalid_queries_are_rejected() {
        assert!(KubeQuery::parse("a=%").is_err());
        assert!(KubeQuery::parse("a=%ff").is_err());
        assert!(KubeQuery::parse("n=-1").unwrap().number("n").is_err());
        assert!(KubeQuery::parse("n=99999999999999999999").unwrap().number("n").is_err());
    }
}
