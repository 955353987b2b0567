//! Runs a reconciler for each stack while this manager leads, and wakes it when its services
//! change.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use pontoon_apiserver::{Informer, InformerUpdate};
use pontoon_cache::{Cache, CacheChange, CachedObject};
use pontoon_docker_types::spec::WorkloadKind;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::resource::{AUTOSCALERS, SERVICES, STACKS};
use pontoon_model::stack::StackName;
use pontoon_services::named;
use pontoon_stack_types::Stack;
use pontoon_supervisor::supervise;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::apply::databases::copies::CopyRemoval;
use crate::apply::handle::StackHandle;
use crate::read::host::StackHost;
use crate::watch::reconciler::Reconciler;
use crate::watch::sleep::SleepState;
use crate::watch::sleep::nodes::WakeSignals;
use crate::watch::{retained_variables, strays};

/// How many repositories are asked for their newest commit at once, and how many are built.
const POLLS_MAX: usize = 8;
const BUILDS_MAX: usize = 4;
/// Previews take turns among themselves, which leaves the builder room for the other stacks.
const PREVIEW_BUILDS_MAX: usize = 1;

struct RunningReconciler {
    stack: watch::Sender<Stack>,
    touched: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

struct Reconcilers {
    host: Arc<StackHost>,
    polls: Arc<Semaphore>,
    builds: Arc<Semaphore>,
    preview_builds: Arc<Semaphore>,
    signals: Arc<WakeSignals>,
    running: HashMap<StackName, RunningReconciler>,
}

/// Dropping the future stops all reconcilers. The next leader continues from the objects.
pub async fn run(host: Arc<StackHost>) {
    let mut informer = Informer::of(&host.objects, &[STACKS], &host.stop);
    let mut changes = host.view.subscribe();
    let mut sweep = strays::sweep(&host).boxed();
    let mut expiry = retained_variables::expire(&host).boxed();
    let mut removals = pontoon_operations::lead::<CopyRemoval>(host.objects.store(), &host).boxed();
    let signals = WakeSignals::new();
    let mut listening = signals.run(&host).boxed();
    let mut reconcilers = Reconcilers {
        host: Arc::clone(&host),
        polls: Arc::new(Semaphore::new(POLLS_MAX)),
        builds: Arc::new(Semaphore::new(BUILDS_MAX)),
        preview_builds: Arc::new(Semaphore::new(PREVIEW_BUILDS_MAX)),
        signals: Arc::clone(&signals),
        running: HashMap::new(),
    };

    loop {
        tokio::select! {
            update = informer.next() => match update {
                Some(InformerUpdate::Change(change)) => {
                    let name = StackName::new(change.namespace.as_deref().unwrap_or_default(), &change.name);
                    reconcilers.set(name, change.object.and_then(|object| object.typed().ok()));
                }
                Some(_) => {}
                None => return,
            },
            never = &mut sweep => match never {},
            never = &mut expiry => match never {},
            () = &mut removals => return,
            never = &mut listening => match never {},
            change = changes.recv() => match change {
                Ok(change) => reconcilers.wake(&change),
                Err(RecvError::Lagged(_)) => reconcilers.running.values().for_each(|reconciler| reconciler.touched.notify_one()),
                Err(RecvError::Closed) => return,
            },
        }
    }
}

impl Reconcilers {
    fn set(&mut self, name: StackName, stack: Option<Stack>) {
        let Some(stack) = stack else {
            self.running.remove(&name);
            return;
        };
        let known = self.running.get(&name).map(|reconciler| &reconciler.stack);
        if let Some(sender) =
            known.filter(|known| known.borrow().metadata.uid == stack.metadata.uid)
        {
            sender.send_replace(stack);
            return;
        }

        let builds = if stack.preview().is_some() { &self.preview_builds } else { &self.builds };
        let (sender, stack) = watch::channel(stack);
        let touched = Arc::new(Notify::new());
        let inputs = (Arc::clone(&self.host), name.clone(), stack, Arc::clone(&touched));
        let polls = Arc::clone(&self.polls);
        let builds = Arc::clone(builds);
        let signals = Arc::clone(&self.signals);
        // After a panic, a new reconciler continues from the objects, as it would on a new leader.
        let reconciler = supervise("stack-reconciler", move || {
            let (host, name, stack, touched) = inputs.clone();
            let handle = StackHandle {
                host,
                name,
                stack,
                touched,
                polls: Arc::clone(&polls),
                builds: Arc::clone(&builds),
            };
            let reconciler =
                Reconciler { handle, sleep: SleepState::new(&signals), unused: Default::default() };
            reconciler.run()
        });
        let task = AbortOnDropHandle::new(tokio::spawn(reconciler));
        self.running.insert(name, RunningReconciler { stack: sender, touched, _task: task });
    }

    fn wake(&self, change: &CacheChange) {
        let key = &change.key;
        let is_part =
            WorkloadKind::of(key.resource).is_some() || key.is(SERVICES) || key.is(AUTOSCALERS);
        if self.running.is_empty() || !is_part || is_only_status(change) {
            return;
        }

        let stacks = change.states().filter_map(|entry| stack_of(entry, &self.host.view.read()));
        stacks
            .filter_map(|stack| self.running.get(&stack))
            .for_each(|reconciler| reconciler.touched.notify_one());
    }
}

fn is_only_status(change: &CacheChange) -> bool {
    change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| {
        let (before, after) = (old.meta(), new.meta());
        (&before.labels, &before.annotations, before.is_terminating())
            == (&after.labels, &after.annotations, after.is_terminating())
            && old.has_same_spec(new)
    })
}

/// The stack of a workload, or of the workload that a Service or an autoscaler is named after.
fn stack_of(entry: &CachedObject, cache: &Cache) -> Option<StackName> {
    let meta = entry.meta();
    let namespace = meta.namespace.as_deref()?;
    let of_workload = || {
        let name = meta.labels.get(LABEL_DOCKER_SERVICE).unwrap_or(&meta.name);
        named(cache, namespace, name)?.workload.meta().labels.get(LABEL_DOCKER_STACK).cloned()
    };
    StackName::of_label(
        namespace,
        &meta.labels.get(LABEL_DOCKER_STACK).cloned().or_else(of_workload)?,
    )
}
