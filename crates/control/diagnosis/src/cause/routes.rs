//! The cause of a site on which some routes fail.

use std::fmt::Write;

use pontoon_model::text::cut_at;
use pontoon_units::format_span;

use crate::words::names;

/// The most characters of a path, and of a commit message.
const TEXT_MAX: usize = 72;
/// A deployment that is older when the errors begin is unlikely to have caused them.
const SUSPECT_SECONDS: i64 = 86_400;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutesCause {
    /// The route with the most errors first, each from [`printable_path`].
    pub paths: Vec<String>,
    /// The share of errors among the responses of all these routes.
    pub percent: u64,
    pub owner: RouteOwner,
}

/// What the suggested commands refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteOwner {
    /// `argument` is the stack's name, with `-n` if it needs that.
    Stack {
        argument: String,
        deployment: Option<PriorDeployment>,
    },
    Ingress {
        namespace: String,
    },
}

impl Default for RouteOwner {
    fn default() -> Self {
        Self::Ingress { namespace: String::new() }
    }
}

/// The earliest successful deployment that may have started the errors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PriorDeployment {
    pub number: u32,
    /// The first line of the commit message. It may be empty.
    pub message: String,
    pub seconds_before: i64,
    /// The last deployment that was also too close to the first errors to rule out, if any was.
    pub last_suspect: Option<u32>,
    /// The last version before it, unless the stack has already been rolled back that far.
    pub rollback_to: Option<u32>,
    /// Whether that rollback also undoes later deployments.
    pub has_successors: bool,
}

impl RoutesCause {
    pub(super) fn sentence(&self) -> String {
        let paths = names(self.paths.iter());
        let errors =
            format!("{}% of the requests to {paths} get a server error (5xx)", self.percent);
        let (argument, deployment) = match &self.owner {
            RouteOwner::Stack { argument, deployment } => (argument, deployment),
            RouteOwner::Ingress { namespace } => {
                return format!(
                    "{errors}. Run `pontoon requests -n {namespace} --status 5xx`, and check the \
                     app's logs"
                );
            }
        };

        let mut sentences = vec![errors];
        sentences.extend(deployment.as_ref().map(PriorDeployment::sentence));
        sentences.push(format!(
            "To find out why, run `pontoon requests {argument} --status 5xx` and `pontoon logs \
             {argument}`"
        ));
        sentences.extend(deployment.as_ref().and_then(|it| it.rollback_advice(argument)));
        sentences.join(". ")
    }
}

impl PriorDeployment {
    fn sentence(&self) -> String {
        let when = match self.seconds_before {
            ..60 => "right".to_owned(),
            seconds => format_span(seconds),
        };
        let mut sentence = format!("This began {when} after deployment {}", self.number);
        if !self.message.is_empty() {
            // Debug formatting escapes control characters, and those that reorder text.
            sentence += &format!(" ({:?})", cut_at(&self.message, TEXT_MAX));
        }
        match self.last_suspect {
            Some(last) if last == self.number + 1 => format!("{sentence} or deployment {last}"),
            Some(last) => format!("{sentence}, or a later deployment up to {last}"),
            None => sentence,
        }
    }

    /// Always has `--to`, because a plain rollback depends on what is deployed or fails later.
    fn rollback_advice(&self, argument: &str) -> Option<String> {
        let target = self.rollback_to.filter(|_| self.seconds_before <= SUSPECT_SECONDS)?;
        let undone = match self.has_successors {
            true => format!("deployment {} and all later deployments", self.number),
            false => "the deployment".to_owned(),
        };
        Some(format!("To undo {undone}, run `pontoon rollback {argument} --to {target}`"))
    }
}

/// A visitor's path, percent-encoded so that it can't add markup, a link, a mention, a terminal
/// escape sequence or a sentence to a message.
pub fn printable_path(path: &str) -> String {
    let mut printed = String::new();
    for byte in path.bytes() {
        // A colon only starts a placeholder, such as `/:id`.
        let is_safe = byte.is_ascii_alphanumeric()
            || b"/-._~%*".contains(&byte)
            || (byte == b':' && printed.ends_with('/'));
        if is_safe {
            printed.push(char::from(byte));
        } else {
            write!(printed, "%{byte:02X}").expect("writing to a string can't fail");
        }
    }
    cut_at(&printed, TEXT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentence(deployment: PriorDeployment) -> String {
        let owner = RouteOwner::Stack { argument: "shop".to_owned(), deployment: Some(deployment) };
        let paths = vec!["/checkout".to_owned(), "/orders/:id".to_owned()];
        RoutesCause { paths, percent: 98, owner }.sentence()
    }

    #[test]
    fn the_sentence_names_the_routes_the_deployment_and_what_to_run() {
        let message = "Add coupons".to_owned();
        let recent = PriorDeployment {
            number: 7,
            message,
            seconds_before: 180,
            rollback_to: Some(6),
            ..PriorDeployment::default()
        };
        assert_eq!(
            sentence(recent.clone()),
            "98% of the requests to /checkout and /orders/:id get a server error (5xx). This began \
             3 minutes after deployment 7 (\"Add coupons\"). To find out why, run `pontoon \
             requests shop --status 5xx` and `pontoon logs shop`. To undo the deployment, run \
             `pontoon rollback shop --to 6`"
        );

        let burst =
            PriorDeployment { last_suspect: Some(9), has_successors: true, ..recent.clone() };
        let burst = sentence(burst);
        assert!(burst.contains("or a later deployment up to 9. "), "{burst}");
        assert!(burst.contains("To undo deployment 7 and all later deployments, run"), "{burst}");

        let old = PriorDeployment { seconds_before: 7 * 86_400, ..recent.clone() };
        let replaced = PriorDeployment { rollback_to: None, ..recent };
        assert!(!sentence(old).contains("rollback") && !sentence(replaced).contains("rollback"));
    }

    #[test]
    fn paths_and_commit_messages_stay_text() {
        for (path, expected) in [
            ("/orders/:id/*", "/orders/:id/*"),
            ("/<!channel> `a`", "/%3C%21channel%3E%20%60a%60"),
            ("/https://a.test/@all", "/https%3A//a.test/%40all"),
            ("/\x1b[2J\n\u{202e}", "/%1B%5B2J%0A%E2%80%AE"),
        ] {
            assert_eq!(printable_path(path), expected);
        }
        assert_eq!(printable_path(&"é".repeat(500)).chars().count(), TEXT_MAX);

        let message = "\x1b[2J\u{202e}".to_owned();
        assert!(sentence(PriorDeployment { message, ..PriorDeployment::default() }).is_ascii());
    }
}
