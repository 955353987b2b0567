//! Decides what a trial says about a backup. Pure.
//!
//! A verification container lacks much that its original has. So its failure counts against the
//! backup only if nothing else explains it, or if the user has said with a query that the container
//! must work.

use std::collections::BTreeSet;

use pontoon_agent::aside::Recipe;
use pontoon_backup_types::ProofDepth;
use pontoon_data_wire::verify::Verdict;
use pontoon_database_engines::verification::TableQuery;

/// How far a verification container has come.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempt {
    pub depth: ProofDepth,
    /// What has stopped it, such as "exited with code 1".
    pub setback: Option<String>,
    /// Why the tables of its database were not read.
    pub unread: Option<String>,
    /// Whether it has exited with 0, as a job does.
    pub has_finished: bool,
    pub has_lacked_network: bool,
    pub has_lacked_memory: bool,
}

/// All that is known after a trial.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    pub attempt: Attempt,
    pub has_query: bool,
    /// Whether the container works on empty volumes, if that was tried.
    pub works_empty: Option<bool>,
    /// The files that mark a database in its volumes, before and after the trial.
    pub marks_before: BTreeSet<&'static str>,
    pub marks_after: BTreeSet<&'static str>,
}

impl Evidence {
    /// Whether only a trial on empty volumes can tell a bad backup from something that verification
    /// containers lack.
    pub(super) fn needs_control(&self, recipe: &Recipe) -> bool {
        let has_doubt = !recipe.lacks.is_empty() || self.attempt.has_lacked_network;
        self.attempt.setback.is_some()
            && !self.attempt.has_lacked_memory
            && !self.has_query
            && self.excuse(recipe).is_none()
            && (has_doubt || !recipe.other_volumes.is_empty())
    }

    /// What explains a setback, other than the backup.
    fn excuse(&self, recipe: &Recipe) -> Option<String> {
        // An application often needs its surroundings only once it has data. A database does not.
        let is_database = TableQuery::of(&recipe.processes).is_some();
        let mut lacks = Vec::new();
        if !is_database || self.works_empty == Some(false) {
            lacks.extend(self.attempt.has_lacked_network.then_some("a network"));
            lacks.extend(recipe.other_volumes.iter().map(String::as_str));
        }
        if self.works_empty == Some(false) {
            lacks.extend(recipe.lacks.iter().map(String::as_str));
        }

        if self.has_query {
            None
        } else if !recipe.is_ready {
            Some("the original container is not ready either".to_owned())
        } else if self.attempt.has_finished && !is_database {
            Some("it does not keep running".to_owned())
        } else {
            (!lacks.is_empty()).then(|| format!("it lacks {}", lacks.join(" and ")))
        }
    }

    /// `owner` is the name by which users know the container.
    pub(super) fn verdict(&self, recipe: &Recipe, owner: &str) -> Verdict {
        let Attempt { depth, setback, unread, has_lacked_memory, .. } = self.attempt.clone();
        if let Some(mark) = self.marks_after.difference(&self.marks_before).next() {
            return Verdict::Failed(format!(
                "the file {mark} is missing from the backup, so {owner} created a new, empty \
                 database"
            ));
        }

        let is_database = TableQuery::of(&recipe.processes).is_some() && !self.has_query;
        if is_database && self.marks_before.is_empty() {
            return match recipe.other_volumes.is_empty() {
                true => Verdict::Failed(format!(
                    "the database of {owner} is not in the backup; is the volume mounted at its data directory?"
                )),
                false => Verdict::files(format!("the database of {owner} is in another volume")),
            };
        }

        let complete = setback.is_none();
        let remark = match (setback, self.excuse(recipe)) {
            (Some(_), _) if has_lacked_memory => {
                return Verdict::Skipped(format!(
                    "the verification container for {owner} ran out of memory"
                ));
            }
            (Some(setback), None) => {
                return Verdict::Failed(format!("on the restored data, {owner} {setback}"));
            }
            (Some(setback), Some(excuse)) if is_database => {
                return Verdict::Skipped(format!(
                    "{owner} cannot be tried: {excuse}; it {setback}"
                ));
            }
            (Some(setback), Some(excuse)) => Some(format!(
                "{owner} could not be tested further, because {excuse}; its verification \
                     container {setback}"
            )),
            (None, _) if is_database => unread.map(|why| format!("no table was read: {why}")),
            (None, _) if depth == ProofDepth::Started => Some(format!(
                "{owner} has no health check or test query to verify the restored data with"
            )),
            (None, _) => None,
        };
        Verdict::Restored { depth, remark, complete }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict on a verification container that has started and failed its check, after a
    /// change.
    fn judge(change: impl FnOnce(&mut Evidence, &mut Recipe)) -> &'static str {
        let (mut evidence, mut recipe) = (Evidence::default(), Recipe::default());
        evidence.attempt.depth = ProofDepth::Started;
        evidence.attempt.setback = Some("failed its check".to_owned());
        recipe.is_ready = true;
        change(&mut evidence, &mut recipe);

        match evidence.verdict(&recipe, "db") {
            _ if evidence.works_empty.is_none() && evidence.needs_control(&recipe) => "control",
            Verdict::Restored { depth: ProofDepth::Files, .. } => "files",
            Verdict::Restored { .. } => "started",
            Verdict::Skipped(_) => "skipped",
            Verdict::Failed(_) | Verdict::Damaged(_) => "failed",
        }
    }

    #[test]
    fn a_setback_is_a_failure_unless_something_else_explains_it() {
        assert_eq!(judge(|_, _| {}), "failed");
        assert_eq!(judge(|found, _| found.attempt.has_lacked_network = true), "started");
        assert_eq!(judge(|found, _| found.attempt.has_finished = true), "started");
        assert_eq!(judge(|found, _| found.attempt.has_lacked_memory = true), "skipped");
        assert_eq!(judge(|_, recipe| recipe.is_ready = false), "started");
        assert_eq!(judge(|_, recipe| recipe.other_volumes.push("/cache".into())), "started");

        let with_query = judge(|found, _| {
            found.attempt.has_lacked_network = true;
            found.has_query = true;
        });
        assert_eq!(with_query, "failed");
    }

    #[test]
    fn a_sidecar_is_no_excuse_if_the_container_works_on_empty_volumes() {
        let cases = [(None, "control"), (Some(true), "failed"), (Some(false), "started")];
        for (works_empty, expected) in cases {
            let verdict = judge(|found, recipe| {
                recipe.lacks.push("the containers beside it".to_owned());
                found.works_empty = works_empty;
            });
            assert_eq!(verdict, expected);
        }
    }

    #[test]
    fn a_new_database_is_no_pass() {
        let mark = Some("pg_control");
        for (before, after, expected) in
            [(mark, mark, "started"), (None, mark, "failed"), (None, None, "failed")]
        {
            let verdict = judge(|found, recipe| {
                recipe.processes.insert("postgres".to_owned());
                found.attempt.setback = None;
                found.marks_before.extend(before);
                found.marks_after.extend(after);
            });
            assert_eq!(verdict, expected);
        }
    }
}
