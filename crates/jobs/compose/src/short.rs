//! Parses the short forms in Compose files: commands in a single string, `SOURCE:TARGET:OPTIONS`
//! for mounts, `ADDRESS:PORT:PORT/PROTOCOL` for ports.

use std::ops::RangeInclusive;

/// The most ports that one range can publish.
const RANGE_MAX: u16 = 1000;

/// Splits `NAME=VALUE`.
pub(crate) fn pair(text: &str) -> (&str, Option<&str>) {
    match text.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (text, None),
    }
}

/// Splits a command as a shell does, without expanding anything. `None` if a quote is open. As in
/// Compose, the command ends before an operator such as `&&` or `>`; the rest is returned, too.
pub(crate) fn words(text: &str) -> Option<(Vec<String>, &str)> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = text.chars();
    loop {
        let rest = characters.as_str();
        if word.is_none() && (rest.starts_with([';', '&', '|', '<', '>']) || rest.starts_with("2>"))
        {
            return Some((words, rest));
        }
        let Some(character) = characters.next() else { break };
        match (quote, character) {
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => {
                word.get_or_insert_default().push(match characters.next()? {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                })
            }
            // A substitution stays one word, as it is written.
            (None, '`' | '(')
                if character == '`' || word.as_ref().is_some_and(|w| w.ends_with('$')) =>
            {
                let (rest, word) = (characters.as_str(), word.get_or_insert_default());
                let length =
                    rest.find(if character == '`' { '`' } else { ')' }).map_or(0, |at| at + 1);
                word.push(character);
                word.push_str(&rest[..length]);
                characters = rest[length..].chars();
            }
            (None, _) if character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    quote.is_none().then_some((words, ""))
}

/// A mount in its short form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShortMount<'t> {
    /// A volume, or a path of the host; empty for a volume without a name.
    pub source: &'t str,
    pub target: &'t str,
    pub options: Vec<&'t str>,
}

impl<'t> ShortMount<'t> {
    /// `None` if the string has too many parts.
    pub(crate) fn parse(text: &'t str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        match *parts.as_slice() {
            [target] => Some(Self { target, ..Self::default() }),
            // `/data:ro` is a path with an option.
            [target, options] if !options.starts_with('/') => {
                Some(Self { target, options: options.split(',').collect(), ..Self::default() })
            }
            [source, target] => Some(Self { source, target, ..Self::default() }),
            [source, target, options] => {
                Some(Self { source, target, options: options.split(',').collect() })
            }
            _ => None,
        }
    }

    /// Whether the source is a path of the host.
    pub(crate) fn is_path(&self) -> bool {
        self.source.starts_with(['/', '.', '~'])
    }
}

/// The path in the container of a mount in its short form.
pub(crate) fn mount_target(text: &str) -> Option<String> {
    ShortMount::parse(text).map(|mount| mount.target.to_owned())
}

/// Published ports in their short form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShortPorts<'t> {
    /// The address of the host; empty for all.
    pub address: &'t str,
    /// Pairs of the nodes' port, 0 for any, and the containers'.
    pub ports: Vec<(u16, u16)>,
    pub protocol: &'t str,
}

impl<'t> ShortPorts<'t> {
    /// Parses `[[ADDRESS:]PORT:]PORT[/PROTOCOL]`, where each port can be a range.
    ///
    /// # Errors
    /// If the string is malformed.
    pub(crate) fn parse(text: &'t str) -> Result<Self, String> {
        let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (rest, target) = text.rsplit_once(':').unwrap_or(("", text));
        // An IPv6 address is in brackets.
        let (address, published) = match rest.rsplit_once(':') {
            Some((address, published)) => (address, published),
            None if rest.contains('.') => (rest, ""),
            None => ("", rest),
        };
        let address = address.trim_start_matches('[').trim_end_matches(']');
        Ok(Self { address, ports: pairs(published, target)?, protocol })
    }
}

/// The pairs of two ports, or of two ranges of the same length. `published` can be empty.
pub(crate) fn pairs(published: &str, target: &str) -> Result<Vec<(u16, u16)>, String> {
    let targets = range(target)?;
    let length = targets.end() - targets.start();
    if length >= RANGE_MAX {
        return Err(format!("{target} has more than {RANGE_MAX} ports"));
    }
    if published.is_empty() || published == "0" {
        return Ok(targets.map(|target| (0, target)).collect());
    }
    let ports = range(published)?;
    // `8000-8010:80` publishes any port of the range.
    if length == 0 {
        return Ok(vec![(*ports.start(), *targets.start())]);
    }
    if ports.end() - ports.start() != length {
        return Err(format!("{published} and {target} do not have the same number of ports"));
    }
    Ok(ports.zip(targets).collect())
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port != 0);
    let range = port(first).zip(port(last)).filter(|(first, last)| first <= last);
    let (first, last) = range.ok_or_else(|| format!("{text:?} is neither a port nor a range"))?;
    Ok(first..=last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_split_as_in_a_shell() {
        for (text, expected) in [
            ("npm run  start", Some(vec!["npm", "run", "start"])),
            ("sh -c 'echo \"a b\" \\n'", Some(vec!["sh", "-c", "echo \"a b\" \\n"])),
            ("a \"b 'c' \\\"\" d\\ e ''", Some(vec!["a", "b 'c' \"", "d e", ""])),
            ("\"a\\nb\" `c d` $(e f)g $(h i", Some(vec!["a\nb", "`c d`", "$(e f)g", "$(h", "i"])),
            ("a '&&' b&c \\; 2>&1 d", Some(vec!["a", "&&", "b&c", ";"])),
            ("", Some(vec![])),
            ("a 'b", None),
            ("a\\", None),
        ] {
            let expected = expected.map(|words| words.into_iter().map(str::to_owned).collect());
            assert_eq!(words(text).map(|(words, _)| words), expected, "{text}");
        }
    }

    #[test]
    fn mounts_have_a_source_a_target_and_options() {
        let mount = |source, target, options: &[&'static str]| {
            Some(ShortMount { source, target, options: options.to_vec() })
        };
        assert_eq!(ShortMount::parse("/data"), mount("", "/data", &[]));
        assert_eq!(ShortMount::parse("db:/data"), mount("db", "/data", &[]));
        assert_eq!(ShortMount::parse("./a:/b:ro,z"), mount("./a", "/b", &["ro", "z"]));
        assert_eq!(ShortMount::parse("/data:ro"), mount("", "/data", &["ro"]));
        assert_eq!(ShortMount::parse("a:b:c:d"), None);
    }

    #[test]
    fn ports_can_be_ranges_with_an_address_and_a_protocol() {
        for (text, address, ports, protocol) in [
            ("80", "", vec![(0, 80)], "tcp"),
            ("0:80", "", vec![(0, 80)], "tcp"),
            ("8080:80", "", vec![(8080, 80)], "tcp"),
            ("53:5353/udp", "", vec![(53, 5353)], "udp"),
            ("127.0.0.1:8080:80", "127.0.0.1", vec![(8080, 80)], "tcp"),
            ("127.0.0.1::80", "127.0.0.1", vec![(0, 80)], "tcp"),
            ("[::1]:8080:80", "::1", vec![(8080, 80)], "tcp"),
            ("8000-8001:80-81", "", vec![(8000, 80), (8001, 81)], "tcp"),
            ("8000-8010:80", "", vec![(8000, 80)], "tcp"),
        ] {
            assert_eq!(
                ShortPorts::parse(text),
                Ok(ShortPorts { address, ports, protocol }),
                "{text}"
            );
        }
        for text in ["", "http", "80:0", "80:70000", "81-80", "1-2:1-3", "1-60000"] {
            assert!(ShortPorts::parse(text).is_err(), "{text}");
        }
    }
}
