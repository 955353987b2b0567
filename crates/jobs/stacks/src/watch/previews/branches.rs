//! Compares the branches of a repository with the previews that exist. Pure.
//!
//! A commit starts a preview only once, and is then *seen*. So a preview that has expired or was
//! removed stays away until its branch moves.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_image::Digest;
use pontoon_stack_types::previews::PreviewSettings;
use pontoon_stack_types::{GitSource, Stack};

/// The newest commit of each branch.
pub(super) type Branches = BTreeMap<String, String>;

pub(super) struct Comparison<'c> {
    pub settings: &'c PreviewSettings,
    pub git: Option<&'c GitSource>,
    pub previews: &'c [Stack],
    /// `None` if the listing has failed. It lacks the branch that the parent follows.
    pub branches: Option<&'c Branches>,
    /// `None` before the first listing of this repository.
    pub seen: Option<&'c BTreeSet<String>>,
    pub now: Timestamp,
}

#[derive(Default)]
pub(super) struct Changes<'c> {
    /// The branches that get a preview, each with the mark that is seen once the preview exists.
    pub new: Vec<(&'c str, String)>,
    pub waiting: Vec<&'c str>,
    /// The previews whose branches have moved.
    pub behind: Vec<&'c Stack>,
    pub ended: Vec<&'c Stack>,
    pub seen: BTreeSet<String>,
}

fn mark(branch: &str, commit: &str) -> String {
    Digest::of(format!("{commit} {branch}").as_bytes()).short()
}

fn matches(pattern: &str, branch: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == branch };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));

    let inner = branch.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    inner.is_some_and(|text| {
        middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1)).is_some()
    })
}

impl<'c> Comparison<'c> {
    pub(super) fn changes(&self) -> Changes<'c> {
        let mut changes = Changes::default();
        // Whether each branch's preview stays. Its name is taken until it is gone.
        let (mut stays, mut room) = (BTreeMap::new(), self.settings.limit());
        for stack in self.previews {
            let is_leaving = stack.metadata.deletion_timestamp.is_some();
            let is_kept = !is_leaving && !self.has_ended(stack);
            stays.extend(stack.spec.git.iter().map(|git| (&git.branch, is_kept)));
            if is_kept {
                room = room.saturating_sub(1);
                changes.behind.extend(self.is_behind(stack).then_some(stack));
            } else if !is_leaving {
                changes.ended.push(stack);
            }
        }

        for (branch, commit) in self.branches.into_iter().flatten() {
            let (mark, stays) = (mark(branch, commit), stays.get(branch));
            if !self.is_new(&mark) || !self.is_wanted(branch) || stays == Some(&true) {
                changes.seen.insert(mark);
            } else if stays.is_none() && changes.new.len() < room {
                changes.new.push((branch, mark));
            } else {
                changes.waiting.push(branch);
            }
        }
        changes
    }

    fn is_new(&self, mark: &str) -> bool {
        self.seen.is_some_and(|seen| !seen.contains(mark))
    }

    fn is_wanted(&self, branch: &str) -> bool {
        self.settings.branches.iter().any(|pattern| matches(pattern, branch))
    }

    fn has_ended(&self, stack: &Stack) -> bool {
        let expiry = self.settings.expiry(stack.changed_at());
        let has_expired = expiry <= self.now;
        let Some(GitSource { url, branch, .. }) = &stack.spec.git else { return has_expired };
        if self.git.is_none_or(|git| git.url != *url) || !self.is_wanted(branch) {
            return true;
        }

        // The branch may have moved, but a revoked token must not keep a copy of data for good.
        let Some(branches) = self.branches else { return self.settings.expiry(expiry) <= self.now };
        branches.get(branch).is_none_or(|commit| has_expired && !self.is_new(&mark(branch, commit)))
    }

    fn is_behind(&self, stack: &Stack) -> bool {
        let newest = stack.spec.git.as_ref().and_then(|git| self.branches?.get(&git.branch));
        newest.is_some_and(|newest| {
            let known = stack.status.git.as_ref();
            known.is_none_or(|known| known.commit != *newest || !known.fetch_error.is_empty())
        })
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::watch::previews::child::tests::{child, parent};

    /// A parent with room for two previews of `feat/*`.
    #[derive(Default)]
    struct Family {
        previews: Vec<Stack>,
        seen: Option<BTreeSet<String>>,
        now: Timestamp,
    }

    impl Family {
        /// Follows a listing of words `BRANCH=COMMIT`, and returns the branches with previews.
        fn follow(&mut self, listing: Option<&str>) -> String {
            let branches = listing.map(|words| {
                let pairs = words.split(' ').filter_map(|word| word.split_once('='));
                pairs.map(|(branch, commit)| (branch.to_owned(), commit.to_owned())).collect()
            });
            let (spec, previews, seen) = (parent().spec, self.previews.clone(), self.seen.clone());
            let comparison = Comparison {
                settings: spec.previews.as_ref().unwrap(),
                git: spec.git.as_ref(),
                previews: &previews,
                branches: branches.as_ref(),
                seen: seen.as_ref(),
                now: self.now,
            };
            let mut changes = comparison.changes();

            self.previews.retain(|stack| !changes.ended.contains(&stack));
            for (branch, mark) in changes.new {
                let mut stack = child(branch, &[].into());
                stack.status.since = Some(self.now);
                self.previews.push(stack);
                changes.seen.insert(mark);
            }
            if listing.is_some() {
                self.seen = Some(changes.seen);
            }
            let names = self.previews.iter().map(|stack| stack.preview().unwrap().name.as_str());
            Vec::from_iter(names).join(" ")
        }
    }

    #[test]
    fn previews_follow_new_commits_within_their_limit() {
        let mut family = Family::default();
        for (listing, previews) in [
            (None, ""),
            (Some("feat/old=1"), ""),
            (Some("feat/old=1 fix=1 feat/a=1 feat/b=1 feat/c=1"), "feat/a feat/b"),
            (None, "feat/a feat/b"),
            (Some("feat/old=1 feat/b=1 feat/c=1"), "feat/b feat/c"),
            (Some("feat/old=2 feat/a=1"), "feat/a feat/old"),
        ] {
            assert_eq!(family.follow(listing), previews, "{listing:?}");
        }
    }

    #[test]
    fn only_a_commit_keeps_or_brings_back_an_expired_preview() {
        let mut family = Family { seen: Some([].into()), ..Family::default() };
        family.follow(Some("feat/a=1 feat/b=1"));
        family.now += SignedDuration::from_hours(7 * 24);

        assert_eq!(family.follow(None), "feat/a feat/b");
        assert_eq!(family.follow(Some("feat/a=1 feat/b=2")), "feat/b");
        assert_eq!(family.follow(Some("feat/a=1")), "");
        assert_eq!(family.follow(Some("feat/a=2")), "feat/a");

        family.now += SignedDuration::from_hours(14 * 24);
        assert_eq!(family.follow(None), "");
    }

    #[test]
    fn a_commit_during_a_removal_is_not_lost() {
        let mut family = Family { seen: Some([].into()), ..Family::default() };
        family.follow(Some("feat/a=1"));
        family.previews[0].metadata.deletion_timestamp = Some(Time(family.now));
        assert_eq!(family.follow(Some("feat/a=2")), "feat/a");

        family.previews.clear();
        assert_eq!(family.follow(Some("feat/a=2")), "feat/a");
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for pattern in ["*", "a/b/a", "a/*", "*/a", "a*b*a", "**b**"] {
            assert!(matches(pattern, "a/b/a"), "{pattern}");
        }
        for pattern in ["", "a", "b*", "*b", "a/b*b/a", "*b*b*"] {
            assert!(!matches(pattern, "a/b/a"), "{pattern}");
        }
    }
}
