//! One step of a stage: its key in the cache, and the layer that it adds.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_dockerfile::{Action, CopyFiles, CopySource, HistoryEntry, MountKind, Step};
use pontoon_image::{Digest, LayerStack};
use serde_json::json;

use super::{Build, StageState};
use crate::built::add_changes;
use crate::copy::Copier;
use crate::download::{DOWNLOADED, Download};
use crate::error::{BuildResult, blocking};
use crate::events::StepReporter;
use crate::files::{Temporary, changes_in, with_overlay};
use crate::select::Selection;

/// The downloads of an `ADD`, by the position of their source.
type Downloads = Vec<Option<Download>>;

impl Build<'_> {
    /// Takes a step from the cache or runs it, and returns whether it was cached.
    pub(super) async fn take_step(
        &self,
        step: &Step,
        state: &mut StageState,
        uses_cache: bool,
        reporter: &StepReporter,
    ) -> BuildResult<bool> {
        let before = state.layers.directories().len();
        let is_cached = match &step.action {
            Some(action) => {
                self.change_files(action, &step.text, state, uses_cache, reporter).await?
            }
            None if step.history.is_none() => false,
            None => {
                let key = json!([state.key, state.layers.chain_id(), step.text]).to_string();
                self.builder.repeats_step(Digest::of(key.as_bytes())) && uses_cache
            }
        };

        let empty_layer = state.layers.directories().len() == before;
        if step.history.is_some() || !empty_layer {
            let (created, created_by) =
                (state.created.clone(), step.history.clone().unwrap_or_default());
            state.history.push(HistoryEntry {
                created,
                created_by,
                empty_layer,
                ..HistoryEntry::default()
            });
        }
        Ok(is_cached)
    }

    async fn change_files(
        &self,
        action: &Action,
        description: &str,
        state: &mut StageState,
        uses_cache: bool,
        reporter: &StepReporter,
    ) -> BuildResult<bool> {
        let mut downloads = Downloads::new();
        let inputs = self.input_digests(action, &mut downloads, reporter).await?;
        let surroundings = matches!(action, Action::Run(_))
            .then(|| json!([self.request.host_config.get("NetworkMode"), self.request.hostname]));
        let key = json!([state.key, state.layers.chain_id(), action, inputs, surroundings]);
        let key = Digest::of(key.to_string().as_bytes());

        // A build with the same step waits here, and then finds it in the cache.
        let cache = self.builder.0.store.build_cache();
        let _guard = cache.lock(&key).await;
        let own = cache.clone();
        let cached = if uses_cache { blocking(move || Ok(own.step(&key)?)).await? } else { None };

        let is_cached = cached.is_some();
        let (layers, created) = match cached {
            Some(cached) => cached,
            None => {
                let (layers, size) = self.apply(action, &state.layers, downloads, reporter).await?;
                let description = description.to_owned();
                blocking(move || {
                    Ok((layers.clone(), cache.add_step(key, &description, &layers, size)?))
                })
                .await?
            }
        };

        let created = Timestamp::try_from(created).unwrap_or_default().to_string();
        (state.layers, state.key, state.created) =
            (layers, key, self.fixed_time().unwrap_or(created));
        Ok(is_cached)
    }

    /// The digests of the files that an action reads. A URL without a checksum is downloaded for that.
    async fn input_digests(
        &self,
        action: &Action,
        downloads: &mut Downloads,
        reporter: &StepReporter,
    ) -> BuildResult<Vec<Digest>> {
        let mut digests = Vec::new();
        match action {
            Action::Run(run) => {
                for mount in &run.mounts {
                    if let MountKind::Bind { from, path } = &mount.kind {
                        digests
                            .push(self.digest(self.files(from), Selection::of_path(path)).await?);
                    }
                }
            }
            Action::Copy(copy) => {
                for source in &copy.sources {
                    let mut download = None;
                    if let CopySource::Url { url, checksum: None, .. } = source {
                        digests.push(
                            download.insert(self.download(url, None, reporter).await?).digest,
                        );
                    } else if let Some(selection) = selection(copy, source) {
                        digests.push(self.digest(self.files(&copy.from), selection).await?);
                    }
                    downloads.push(download);
                }
            }
            Action::CreateDirectory { .. } => {}
        }
        Ok(digests)
    }

    /// Runs an action. Returns the layers after it, and the size of its own.
    async fn apply(
        &self,
        action: &Action,
        below: &LayerStack,
        downloads: Downloads,
        reporter: &StepReporter,
    ) -> BuildResult<(LayerStack, u64)> {
        match action {
            Action::Run(run) => self.run_command(run, below, reporter).await,
            Action::Copy(copy) => self.copy(copy.clone(), below, downloads, reporter).await,
            Action::CreateDirectory { path, owner } => {
                let owner = Some(owner.clone()).filter(|owner| !owner.is_empty());
                let copy = CopyFiles { destination: path.clone(), owner, ..CopyFiles::default() };
                self.copy(copy, below, downloads, reporter).await
            }
        }
    }

    /// Without a source, this creates the destination as a directory.
    async fn copy(
        &self,
        copy: CopyFiles,
        below: &LayerStack,
        mut downloads: Downloads,
        reporter: &StepReporter,
    ) -> BuildResult<(LayerStack, u64)> {
        for (source, download) in copy.sources.iter().zip(&mut downloads) {
            if let CopySource::Url { url, checksum: Some(checksum), .. } = source {
                *download = Some(self.download(url, Some(checksum), reporter).await?);
            }
        }

        let has_paths = copy.sources.iter().any(|source| matches!(source, CopySource::Path { .. }));
        let files = has_paths.then(|| self.files(&copy.from));
        let (store, disk, below) =
            (self.builder.0.store.clone(), Arc::clone(&self.disk), below.clone());
        let (added, warnings) = blocking(move || {
            let directory = Temporary::new(&store)?;
            let warnings = with_overlay(&directory, &below, |root| {
                let mut copier = Copier::new(root, &copy, disk.tally())?;
                match &files {
                    Some(files) => files.with_root(&store, |from| {
                        add_sources(&mut copier, &copy, from, &downloads)
                    })?,
                    None => add_sources(&mut copier, &copy, root, &downloads)?,
                }
                Ok(copier.finish()?)
            })?;
            Ok((add_changes(&store, &below, &changes_in(&directory), &disk)?, warnings))
        })
        .await?;

        for warning in warnings {
            reporter.output(true, format!("Warning: {warning}\n")).await;
        }
        Ok(added)
    }
}

/// The files that a source names, if it is a path.
fn selection(copy: &CopyFiles, source: &CopySource) -> Option<Selection> {
    let CopySource::Path { pattern, included, .. } = source else { return None };
    let (path, included, excluded) = (pattern.clone(), included.clone(), copy.excluded.clone());
    Some(Selection { path, has_wildcards: true, included, excluded })
}

fn add_sources(
    copier: &mut Copier<'_>,
    copy: &CopyFiles,
    from: std::os::fd::BorrowedFd<'_>,
    downloads: &Downloads,
) -> BuildResult<()> {
    if copy.sources.is_empty() {
        copier.create_destination()?;
    }

    for (source, download) in copy.sources.iter().zip(downloads) {
        match (source, download) {
            (CopySource::Text { name, content }, _) => copier.write(name, content)?,
            (CopySource::Url { name, unpacks, .. }, Some(Download { directory, .. })) => {
                std::fs::rename(directory.path().join(DOWNLOADED), directory.path().join(name))?;
                copier.copy(
                    File::open(directory.path())?.as_fd(),
                    &Selection::of_path(name),
                    *unpacks,
                )?;
            }
            (CopySource::Path { unpacks, .. } | CopySource::Url { unpacks, .. }, _) => {
                selection(copy, source)
                    .map_or(Ok(()), |files| copier.copy(from, &files, *unpacks))?;
            }
        }
    }
    Ok(())
}
