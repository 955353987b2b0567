//! One build: gets the images and the contexts of its plan, and takes each step from the cache or
//! runs it.

mod bases;
mod step;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_dockerfile::{
    Action, CopyFiles, CopySource, HistoryEntry, MAIN_CONTEXT, Plan, Source, Stage, Step,
};
use pontoon_engine::containers::signal_number;
use pontoon_image::{Digest, LayerStack};

use crate::builder::Builder;
use crate::built::BuiltImage;
use crate::context::BuildContext;
use crate::disk::DiskAllowance;
use crate::error::{BuildError, BuildResult};
use crate::events::{Reporter, StepKind, StepOutcome};
use crate::files::Files;
use crate::request::{BuildClient, BuildRequest};
use crate::run::DiskWatcher;
use crate::select::Selection;

/// A build in progress.
pub(crate) struct Build<'a> {
    pub builder: &'a Builder,
    pub request: BuildRequest,
    pub client: &'a dyn BuildClient,
    pub disk: Arc<DiskAllowance>,
    /// See [`Plan::proxy_variables`].
    pub proxy_variables: Vec<String>,
    /// The directories of the cache that commands have mounted.
    pub mounted_caches: Mutex<Vec<Digest>>,
    pub watcher: tokio::sync::Mutex<DiskWatcher>,
    reporter: &'a Reporter,
    images: BTreeMap<String, BuiltImage>,
    contexts: BTreeMap<String, Arc<BuildContext>>,
    /// The finished stages, in the order of the plan.
    stages: Vec<StageState>,
}

/// A stage after some of its steps.
#[derive(Clone)]
struct StageState {
    layers: LayerStack,
    /// The key of the last step in the cache, which depends on all steps before it.
    key: Digest,
    history: Vec<HistoryEntry>,
    /// When the last step that changes files has run. A cached build thus gives the same image.
    created: String,
}

impl Drop for Build<'_> {
    fn drop(&mut self) {
        self.disk.cancel();
        self.contexts.clear();
        let mounted = self.mounted_caches.get_mut();
        self.builder.trim_cache(std::mem::take(mounted));
    }
}

impl<'a> Build<'a> {
    pub(crate) fn new(
        builder: &'a Builder,
        mut request: BuildRequest,
        client: &'a dyn BuildClient,
        reporter: &'a Reporter,
    ) -> Self {
        let disk = Arc::new(builder.disk_allowance());
        Self {
            images: std::mem::take(&mut request.inputs),
            watcher: DiskWatcher::new(Arc::clone(&disk)).into(),
            disk,
            builder,
            request,
            client,
            reporter,
            proxy_variables: Vec::new(),
            mounted_caches: Mutex::default(),
            contexts: BTreeMap::new(),
            stages: Vec::new(),
        }
    }

    pub(crate) async fn run(&mut self) -> BuildResult<BuiltImage> {
        let epoch = self.request.options.arguments.get("SOURCE_DATE_EPOCH");
        if epoch.is_some_and(|text| !text.is_empty()) && self.fixed_time().is_none() {
            return Err(BuildError::new("SOURCE_DATE_EPOCH is not a number of seconds"));
        }

        let plan = self.plan().await?;
        let signal = &plan.document.config.stop_signal;
        if !signal.is_empty() {
            signal_number(signal)
                .map_err(|error| BuildError::new(format!("STOPSIGNAL: {error}")))?;
        }

        self.proxy_variables.clone_from(&plan.proxy_variables);
        self.receive_contexts(&plan).await?;

        let mut position = (0, plan.stages.iter().map(|stage| stage.steps.len()).sum());
        for stage in &plan.stages {
            let name =
                if plan.stages.len() > 1 { format!("{} ", stage.name) } else { String::new() };
            let state = self.run_stage(stage, &name, &mut position).await?;
            self.stages.push(state);
        }

        let StageState { layers, history, created, .. } =
            self.stages.pop().expect("a plan has its target");
        let base_images =
            self.images.values().flat_map(|image| image.base_images.clone()).collect();
        let mut built = BuiltImage { layers, document: plan.document, base_images };
        (built.document.history, built.document.created) = (history, created);
        Ok(built)
    }

    async fn receive_contexts(&mut self, plan: &Plan) -> BuildResult<()> {
        for (name, paths) in plan.contexts() {
            let shown = if name == MAIN_CONTEXT {
                "the build context".to_owned()
            } else {
                format!("the context {name}")
            };
            let step = self.reporter.begin(format!("load {shown}"), StepKind::Internal).await;
            let context = self.client.context(&name, &paths, &step).await;

            let context = step.end(context).await?;
            self.disk.charge(context.bytes)?;
            self.contexts.insert(name, context);
        }
        Ok(())
    }

    /// The files of a source, which the plan has put before its first use.
    pub(crate) fn files(&self, source: &Source) -> Files {
        match source {
            Source::Scratch => Files::Layers(LayerStack::default()),
            Source::Stage(position) => Files::Layers(self.stages[*position].layers.clone()),
            Source::Image(name) => Files::Layers(self.images[name].layers.clone()),
            Source::Context(name) => Files::Context(Arc::clone(&self.contexts[name])),
        }
    }

    pub(crate) async fn digest(&self, files: Files, selection: Selection) -> BuildResult<Digest> {
        self.builder.digest(files, selection, Arc::clone(&self.disk)).await
    }

    async fn run_stage(
        &self,
        stage: &Stage,
        name: &str,
        position: &mut (usize, usize),
    ) -> BuildResult<StageState> {
        let uses_cache = self.request.uncached.as_ref().is_none_or(|stages| {
            !stages.is_empty() && !stages.iter().any(|one| one.eq_ignore_ascii_case(&stage.name))
        });
        let mut state = self.first_state(&stage.base);
        let from = Step { action: copy_of_context(&stage.base), ..stage.steps[0].clone() };

        let count = 1 + stage.steps.iter().filter(|step| step.action.is_some()).count();
        let mut number = 0;
        for step in std::iter::once(&from).chain(&stage.steps[1..]) {
            let has_label = number == 0 || step.action.is_some();
            number += usize::from(has_label);
            position.0 += 1;

            let label = has_label.then(|| format!("{name}{number}/{count}"));
            let kind = StepKind::Instruction { position: *position, label };
            let reporter = self.reporter.begin(step.text.clone(), kind).await;
            match self.take_step(step, &mut state, uses_cache, &reporter).await {
                Ok(true) => reporter.end_as(StepOutcome::Cached).await,
                result => drop(reporter.end(result).await.map_err(|error| error.at(step.line))?),
            }
        }
        Ok(state)
    }

    fn first_state(&self, base: &Source) -> StageState {
        let BuiltImage { layers, document, .. } = match base {
            Source::Stage(position) => return self.stages[*position].clone(),
            Source::Image(name) => self.images[name].clone(),
            Source::Scratch | Source::Context(_) => BuiltImage::default(),
        };

        let key = Digest::of(format!("scope {}", self.request.scope).as_bytes());
        let created = self.fixed_time().unwrap_or(document.created);
        StageState { layers, key, history: document.history, created }
    }

    /// The time of `SOURCE_DATE_EPOCH`, which replaces that of the build in the configuration.
    fn fixed_time(&self) -> Option<String> {
        let seconds = self.request.options.arguments.get("SOURCE_DATE_EPOCH")?.parse().ok()?;
        Timestamp::from_second(seconds).ok().map(|time| time.to_string())
    }
}

/// What makes the first layer of a stage whose base is a context.
fn copy_of_context(base: &Source) -> Option<Action> {
    let all = CopySource::Path { pattern: String::new(), included: None, unpacks: false };
    let copy = CopyFiles {
        from: base.clone(),
        sources: vec![all],
        destination: "/".to_owned(),
        ..CopyFiles::default()
    };
    matches!(base, Source::Context(_)).then_some(Action::Copy(copy))
}
