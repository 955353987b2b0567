//! A test restore on a node: brings a set of volumes back aside, and tries verification containers
//! on them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_agent::aside::{AsideDirectory, VerificationOptions};
use pontoon_backup_types::ProofDepth;
use pontoon_data_wire::backup_layout::volume_path;
use pontoon_data_wire::requests::{ClaimName, ReportStep};
use pontoon_data_wire::verify::{Proof, Verdict, VerifyRequest};
use pontoon_local_databases::Contents;
use pontoon_restic::{Client, Reason, Restore};

use super::candidates::Candidate;
use super::rebuild::{Rebuild, blocking};
use super::trial::Trial;
use super::verdict::{Attempt, Evidence};
use crate::local::LocalVolumes;

/// How often the free space is checked.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

struct Verification<'a> {
    local: &'a Arc<LocalVolumes>,
    client: &'a Client,
    request: &'a VerifyRequest,
    directory: &'a Path,
    report: &'a ReportStep,
}

impl LocalVolumes {
    /// Returns a proof for each of the volumes. Nothing is left of them afterwards.
    pub async fn verify(
        self: &Arc<Self>,
        client: &Client,
        request: &VerifyRequest,
        report: &ReportStep,
    ) -> Vec<Proof> {
        let verifying = async {
            let aside = AsideDirectory::create(&self.agent)?;
            let work =
                Verification { local: self, client, request, directory: aside.path(), report };
            let proofs = self.while_room_lasts(work.run().boxed()).await;
            aside.remove().await;
            proofs
        };
        verifying.await.unwrap_or_else(|error| {
            vec![Proof { verdict: verdict_after(&error), seconds: 0 }; request.volumes.len()]
        })
    }

    /// Ends work that fills the disk. Nobody knows beforehand how much a verification container
    /// will write.
    pub(crate) async fn while_room_lasts<T>(
        &self,
        mut work: BoxFuture<'_, io::Result<T>>,
    ) -> io::Result<T> {
        loop {
            if let Ok(result) = tokio::time::timeout(SPACE_INTERVAL, &mut work).await {
                return result;
            }
            if self.check_space(0).is_err() || !self.agent.has_inodes_for_verification() {
                let why = "the disk has filled up; free up disk space, and try again";
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
        }
    }
}

/// A target that is down, or a node without room, says nothing about the backup.
fn verdict_after(error: &io::Error) -> Verdict {
    let of_restic = error.get_ref().and_then(|inner| inner.downcast_ref::<pontoon_restic::Error>());
    match (of_restic.map(|error| error.reason), error.kind()) {
        (Some(Reason::Damaged | Reason::NotFound), _) => Verdict::Damaged(error.to_string()),
        (_, io::ErrorKind::InvalidData) => Verdict::Failed(error.to_string()),
        _ => Verdict::Skipped(error.to_string()),
    }
}

impl Verification<'_> {
    async fn run(&self) -> io::Result<Vec<Proof>> {
        let (local, request) = (self.local, self.request);
        local.check_space(request.bytes)?;
        let (candidates, unproven) = match request.is_files_only {
            true => (Vec::new(), "the volume is configured to verify files only"),
            false => (
                local.candidates(&request.volumes, self.directory).await?,
                "no running container uses it",
            ),
        };
        for candidate in &candidates {
            local.agent.memory_for_verification(candidate.recipe.memory_bytes)?;
        }

        let (trees, began) = (self.create_trees("restored")?, Instant::now());
        for ((claim, _), tree) in request.volumes.iter().zip(&trees) {
            self.restore(claim, tree).await?;
        }
        let seconds = began.elapsed().as_secs().max(1);

        let contents = contents_of(&trees).await?;
        let (remark, complete) = (Some(unproven.to_owned()), request.is_files_only);
        let of_files = |contents: &Contents| match contents.missing.as_ref().filter(|_| !complete) {
            Some(path) => {
                Verdict::Failed(format!("the backup lacks {path} (a file that the database needs)"))
            }
            None => {
                Verdict::Restored { depth: ProofDepth::Files, remark: remark.clone(), complete }
            }
        };
        let mut verdicts = Vec::from_iter(contents.iter().map(of_files));
        for candidate in &candidates {
            let verdict = self.judge(candidate, &trees, &contents).await?;
            for index in candidate.recipe.volumes() {
                if verdict.rank() >= verdicts[index].rank() {
                    verdicts[index] = verdict.clone();
                }
            }
        }

        let proof = |(verdict, contents): (Verdict, Contents)| match verdict {
            Verdict::Restored { complete, .. } if !contents.has_files => {
                let (depth, remark) = (ProofDepth::Files, Some("its backup is empty".to_owned()));
                Proof { verdict: Verdict::Restored { depth, remark, complete }, seconds }
            }
            verdict => Proof { verdict, seconds },
        };
        Ok(verdicts.into_iter().zip(contents).map(proof).collect())
    }

    /// An empty directory for each volume.
    fn create_trees(&self, name: impl AsRef<Path>) -> io::Result<Vec<PathBuf>> {
        let create = |index: usize| {
            let tree = self.directory.join(&name).join(index.to_string());
            fs::create_dir_all(&tree)?;
            fs::set_permissions(&tree, Permissions::from_mode(0o777))?;
            Ok(tree)
        };
        (0..self.request.volumes.len()).map(create).collect()
    }

    async fn restore(&self, saved: &ClaimName, tree: &Path) -> io::Result<()> {
        let (client, snapshot) = (self.client, &self.request.snapshot);
        let is_background = !self.request.is_awaited;
        let job = Rebuild { client, snapshot, saved, tree, is_test: true, is_background };
        if let Some(point) = &self.request.recovery {
            return self.local.recover(&job, point).boxed().await;
        }
        if self.request.is_dump {
            return self.local.rebuild(&job).boxed().await;
        }

        let (snapshot, path) = (snapshot.clone(), volume_path(saved));
        let restore = Restore { snapshot, path, destination: tree.to_owned() };
        client.restore(&restore).await.map(drop).map_err(io::Error::other)
    }

    async fn judge(
        &self,
        candidate: &Candidate,
        trees: &[PathBuf],
        before: &[Contents],
    ) -> io::Result<Verdict> {
        let Candidate { owner, recipe, .. } = candidate;
        let marks = |all: &[Contents]| {
            recipe.volumes().into_iter().flat_map(|index| all[index].marks.clone()).collect()
        };

        (self.report)(format!("testing {owner} on the restored data"));
        let attempt = self.attempt(candidate, trees.to_vec()).await?;
        let after = contents_of(trees).await?;
        let mut evidence = Evidence {
            attempt,
            has_query: candidate.query.is_some(),
            works_empty: None,
            marks_before: marks(before),
            marks_after: marks(&after),
        };

        if evidence.needs_control(recipe) {
            (self.report)(format!(
                "testing {owner} on empty volumes, to compare with the restored data"
            ));
            let empty = self.create_trees(candidate.files.join("empty"))?;
            evidence.works_empty = Some(self.attempt(candidate, empty).await?.setback.is_none());
        }
        Ok(evidence.verdict(recipe, owner))
    }

    async fn attempt(&self, candidate: &Candidate, volumes: Vec<PathBuf>) -> io::Result<Attempt> {
        let Candidate { recipe, files, query, timeout, .. } = candidate;
        let is_background = !self.request.is_awaited;
        let options = VerificationOptions { files: files.clone(), volumes, is_background };
        let container = self.local.agent.start_verification_container(recipe, &options).await?;

        let attempt = Trial::new(&container, recipe, *timeout).attempt(query.as_deref()).await;
        container.remove().await.and(attempt)
    }
}

async fn contents_of(trees: &[PathBuf]) -> io::Result<Vec<Contents>> {
    let trees = trees.to_vec();
    blocking(move || trees.iter().map(|tree| Contents::of(tree)).collect()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_backup_lacks_fails_a_proof() {
        let fails = |error: io::Error| !matches!(verdict_after(&error), Verdict::Skipped(_));
        let of_restic = |reason| io::Error::other(pontoon_restic::Error::new(reason, "why"));

        assert!(fails(of_restic(Reason::Damaged)) && fails(of_restic(Reason::NotFound)));
        assert!(!fails(of_restic(Reason::Unreachable)));
        assert!(!fails(io::ErrorKind::StorageFull.into()));
    }
}
