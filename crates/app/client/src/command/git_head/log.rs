//! The history of a commit. Pure.

use jiff::Timestamp;

/// The most commits that are read of one history.
pub const LOG_COMMITS_MAX: usize = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::command) struct LoggedCommit {
    pub id: String,
    pub tree: String,
    /// A shallow clone names these even if it doesn't have them.
    pub parents: Vec<String>,
    pub authored_at: Option<Timestamp>,
    pub committed_at: Option<Timestamp>,
    pub message: String,
}

impl LoggedCommit {
    /// Reads a commit's ID, followed by a line break and the commit object.
    pub(super) fn parse(text: &str) -> Self {
        let (header, message) = text.split_once("\n\n").unwrap_or((text, ""));
        let mut lines = header.lines();
        let id = lines.next().unwrap_or_default().to_owned();
        let mut commit = Self { id, message: message.trim().to_owned(), ..Self::default() };

        // A signature ends with the time and its zone.
        let time = |signature: &str| {
            Timestamp::from_second(signature.rsplit(' ').nth(1)?.parse().ok()?).ok()
        };
        for (name, value) in lines.filter_map(|line| line.split_once(' ')) {
            match name {
                "tree" => value.clone_into(&mut commit.tree),
                "parent" => commit.parents.push(value.to_owned()),
                "author" => commit.authored_at = time(value),
                "committer" => commit.committed_at = time(value),
                _ => {}
            }
        }
        commit
    }

    pub(in crate::command) fn subject(&self) -> &str {
        self.message.lines().next().unwrap_or_default().trim_end()
    }

    /// Whether this is what a rebase, a cherry-pick or a squash merge has made of another commit.
    fn is_copy_of(&self, original: &Self) -> bool {
        if original.committed_at.is_none() || self.committed_at <= original.committed_at {
            return false;
        }

        let subject = original.subject();
        let is_rebased = self.authored_at == original.authored_at && self.subject() == subject;
        // GitHub adds the pull request's number to a single commit, and lists several. Git itself
        // lists their IDs.
        let is_squashed = self.message.lines().map(str::trim).any(|line| {
            line.strip_prefix(subject).is_some_and(|rest| rest.starts_with(" (#"))
                || line.strip_prefix("* ") == Some(subject)
                || line.strip_prefix("commit ") == Some(original.id.as_str())
        });
        self.tree == original.tree || is_rebased || is_squashed
    }
}

/// A commit and its ancestors, the newest first. It is empty if the repository lacks the commit.
#[derive(Clone, Debug, Default)]
pub(in crate::command) struct CommitLog(pub Vec<LoggedCommit>);

impl CommitLog {
    pub(in crate::command) fn tip(&self) -> Option<&LoggedCommit> {
        self.0.first()
    }

    pub(in crate::command) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|commit| commit.id == id || commit.parents.iter().any(|it| it == id))
    }

    pub(in crate::command) fn has_copy_of(&self, original: &LoggedCommit) -> bool {
        self.0.iter().any(|commit| commit.is_copy_of(original))
    }

    /// The ID of the repository's first commit, if the log goes back that far.
    pub(in crate::command) fn root(&self) -> Option<&str> {
        self.0.iter().rfind(|commit| commit.parents.is_empty()).map(|commit| commit.id.as_str())
    }

    /// Whether a commit may be missing only because of [`LOG_COMMITS_MAX`].
    pub(in crate::command) fn ends_after(&self, commit: &LoggedCommit) -> bool {
        let last = self.0.get(LOG_COMMITS_MAX - 1);
        last.is_some_and(|last| commit.committed_at <= last.committed_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_not_read_as_a_header() {
        let commit = LoggedCommit::parse(
            "c1\ntree t1\nparent p1\nparent p2\nauthor A B <a@a.test> 10 +0100\n\
             committer C <c@c.test> 20 -0500\ngpgsig BEGIN\n \n parent p3\n\n    Add a cart\n    \n    Why.\n",
        );

        assert_eq!((&*commit.id, &*commit.tree, commit.subject()), ("c1", "t1", "Add a cart"));
        assert_eq!(commit.parents, ["p1", "p2"]);
        let times = [commit.authored_at, commit.committed_at];
        assert_eq!(times.map(|time| time.unwrap().as_second()), [10, 20]);
    }
}
