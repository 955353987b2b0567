//! Options of `pontoon cp`.

use clap::Args;

use super::StackChoice;

#[derive(Args)]
pub struct CopyOptions {
    /// What to copy: SERVICE:PATH, a local path, or - for a tar archive on standard input. End a
    /// directory with /. to copy only its contents
    #[arg(value_name = "SRC", value_parser = location)]
    pub source: CopyLocation,
    /// Where to copy it: SERVICE:PATH, a local path, or - for a tar archive on standard output
    #[arg(value_name = "DST", value_parser = location)]
    pub destination: CopyLocation,
    /// If SRC is a symlink, copy its target
    #[arg(long, short = 'L')]
    pub follow_link: bool,
    /// Container name, if the pod has more than one
    #[arg(long, short)]
    pub container: Option<String>,
    #[command(flatten)]
    pub choice: StackChoice,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyLocation {
    /// Without a service, the stack's main one.
    Container { service: Option<String>, path: String },
    /// `None` for standard input or output.
    Local(Option<String>),
}

fn location(text: &str) -> Result<CopyLocation, &'static str> {
    parse_location(text, cfg!(windows))
}

/// As in `docker cp`, a local path with a colon must be absolute, or start with a dot.
fn parse_location(text: &str, is_windows: bool) -> Result<CopyLocation, &'static str> {
    let is_drive = |prefix: &str, rest: &str| {
        matches!(prefix.as_bytes(), [letter] if letter.is_ascii_alphabetic())
            && (is_windows || rest.starts_with('\\'))
    };
    match text.split_once(':') {
        Some((service, path))
            if !text.starts_with(['.', '/', '\\']) && !is_drive(service, path) =>
        {
            if path.is_empty() {
                return Err("add a path after the colon, such as web:/app");
            }
            let service = (!service.is_empty()).then(|| service.to_owned());
            Ok(CopyLocation::Container { service, path: path.to_owned() })
        }
        _ if text.is_empty() => Err("expected a path"),
        _ => Ok(CopyLocation::Local((text != "-").then(|| text.to_owned()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_letter_is_not_a_service() {
        for (text, is_windows, service) in [
            ("web:/app", true, Some("web")),
            ("web.2:a:b", false, Some("web.2")),
            ("c:/app", false, Some("c")),
            ("c:/app", true, None),
            ("C:app", true, None),
            (r"C:\app", false, None),
            (r"\\?\C:\app", true, None),
            ("./web:1", false, None),
            ("/web:1", false, None),
        ] {
            let found = match parse_location(text, is_windows).unwrap() {
                CopyLocation::Container { service, .. } => service,
                CopyLocation::Local(_) => None,
            };
            assert_eq!(found.as_deref(), service, "{text}");
        }
        assert_eq!(location("-"), Ok(CopyLocation::Local(None)));
        assert!(location("web:").is_err());
    }
}
