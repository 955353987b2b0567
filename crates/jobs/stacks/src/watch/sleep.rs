//! Stops the tasks of an idle stack, and starts them for a request.
//!
//! The state is in the [marks](pontoon_model::sleep) of the stack's Deployments. A reconciler that
//! finds them in any state but fully asleep wakes the stack, so all of this may be dropped at any
//! point.

pub(crate) mod nodes;
mod obstacles;
mod steps;
#[cfg(test)]
mod tests;
mod transition;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_compose::{DeploymentInputs, DesiredStack};
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::sleep::ANNOTATION_WAKE;
use pontoon_model::stack::DeploymentPhase;
use pontoon_model::status::Status;
use pontoon_stack_types::{ImageRequest, Stack, StackDeployment, deployment_name};
use serde_json::json;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use self::nodes::WakeSignals;
use self::transition::Transition;
use crate::apply::handle::StackHandle;
use crate::plan::container_files;
use crate::plan::images::choice::KnownImages;
use crate::plan::images::{self, Pinning, Purpose};
use crate::read::reader::StackReader;
use crate::read::store::{patch_status, read_history};

/// How often an obstacle is looked at again.
const OBSTACLE_INTERVAL: Duration = Duration::from_secs(30);
/// How often the services are checked for changes by hand.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long waking services are awaited. A deployment may be meant to mend them.
const START_TIME: Duration = Duration::from_secs(75);
const START_TIME_OF_DEPLOYMENT: Duration = Duration::from_secs(15);

/// What a reconciler remembers across changes of its stack.
pub(crate) struct SleepState {
    signals: Arc<WakeSignals>,
    /// The last use that the leader itself knows of, such as a deployment.
    used_at: Mutex<Instant>,
}

impl SleepState {
    pub(crate) fn new(signals: &Arc<WakeSignals>) -> Self {
        Self { signals: Arc::clone(signals), used_at: Mutex::new(Instant::now()) }
    }

    pub(crate) fn note_use(&self) {
        *self.used_at.lock() = Instant::now();
    }
}

/// Wakes a stack for a deployment, if any of it sleeps.
pub(crate) async fn wake_for(
    handle: &StackHandle,
    state: &SleepState,
    stack: &Stack,
    deployment: &StackDeployment,
) -> Result<(), Status> {
    if is_awake(handle, stack) {
        return Ok(());
    }

    let name = deployment.metadata.name.as_deref().unwrap_or_default();
    let status = json!({"progress": "the stack to wake"});
    patch_status(handle.objects(), STACK_DEPLOYMENTS, &handle.name.namespace, name, status).await?;
    IdleWatcher::new(handle, state, stack).await?.wake(START_TIME_OF_DEPLOYMENT).boxed().await
}

/// Lets a stack sleep and wake between two changes of its specification. Never returns.
pub(crate) async fn run(handle: &StackHandle, state: &SleepState) {
    handle.retry(|| watch(handle, state).boxed()).await;
    std::future::pending().await
}

/// Returns if the stack is not meant to sleep.
async fn watch(handle: &StackHandle, state: &SleepState) -> Result<(), Status> {
    let stack = handle.newest().await?;
    if stack.spec.sleep_after_seconds.is_none() {
        if !stack.status.sleep_obstacle.is_empty() {
            handle.patch_status(json!({ "sleepObstacle": null })).await?;
        }
        if !is_awake(handle, &stack) {
            IdleWatcher::new(handle, state, &stack).await?.wake(START_TIME).await?;
        }
        return Ok(());
    }

    let watcher = IdleWatcher::new(handle, state, &stack).await?;
    if stack.status.asleep_since.is_some() {
        watcher.sleep_until_needed(&stack.status.wake_request, async { Ok(()) }).await?;
    }
    loop {
        watcher.wake(START_TIME).await?;
        if let Some(answered) = watcher.until_idle().await? {
            watcher.sleep_until_needed(&answered, watcher.fall_asleep()).await?;
        }
    }
}

fn is_awake(handle: &StackHandle, stack: &Stack) -> bool {
    stack.status.asleep_since.is_none() && !has_marks(handle)
}

fn has_marks(handle: &StackHandle) -> bool {
    !steps::marked(&handle.name, &handle.host.view.read()).is_empty()
}

fn wake_request(stack: &Stack) -> &str {
    let annotations = stack.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(ANNOTATION_WAKE)).map_or("", String::as_str)
}

/// Filling and checking a copy sends no request that would keep the stack awake.
fn has_database_copy(deployment: &StackDeployment) -> bool {
    deployment.spec.version.controls.databases.values().any(|database| database.copy.is_some())
}

/// Its two servers must stop in order, and may take too long to start for a request that waits.
fn has_standby(deployment: &StackDeployment) -> bool {
    deployment.spec.version.controls.databases.values().any(|database| database.standby.is_some())
}

/// Watches a stack while one deployment is current.
struct IdleWatcher<'v> {
    handle: &'v StackHandle,
    state: &'v SleepState,
    /// The services of that deployment, or why they must not sleep.
    desired: Result<DesiredStack, String>,
    /// The same with the volumes that their images ask for.
    completed: OnceCell<DesiredStack>,
}

impl<'v> IdleWatcher<'v> {
    async fn new(
        handle: &'v StackHandle,
        state: &'v SleepState,
        stack: &Stack,
    ) -> Result<Self, Status> {
        let name = deployment_name(&handle.name.name, stack.status.current);
        let current = handle.objects().get_as::<StackDeployment>(handle.namespace(), &name).await;
        let desired = match current {
            Err(status) if status.is_not_found() => Err("no deployment has succeeded".to_owned()),
            Err(status) => return Err(status),
            Ok(current) if current.spec.version.stopped => Err("it is stopped".to_owned()),
            Ok(current) if has_database_copy(&current) => {
                Err("one of its databases has a copy; switch to the copy or remove it".to_owned())
            }
            Ok(current) if has_standby(&current) => {
                Err("one of its databases has a standby".to_owned())
            }
            Ok(current) if current.status.plan.is_none() => Err(obstacles::needs_deployment(
                &handle.name,
                "it was deployed by an older release",
            )),
            Ok(current) => {
                StackReader::deployed(&handle.name, &current, DeploymentInputs::default()).await
            }
        };
        Ok(Self { handle, state, desired, completed: OnceCell::new() })
    }

    fn transition(&self) -> Transition<'_> {
        let services = self.desired.as_ref().map_or(&[][..], |desired| &desired.services);
        Transition::new(&self.handle.host, &self.handle.name, services)
    }

    async fn fall_asleep(&self) -> Result<(), Status> {
        tracing::info!(stack = self.handle.name.label(), "an idle stack falls asleep");
        self.handle.patch_status(json!({ "asleepSince": Timestamp::now() })).await?;
        self.transition().stop().await
    }

    async fn wake(&self, max_wait: Duration) -> Result<(), Status> {
        if has_marks(self.handle) {
            tracing::info!(stack = self.handle.name.label(), "a stack wakes");
            let started = self.transition().start(max_wait).await;
            self.state.note_use();
            started?;
        }
        self.handle.patch_status(json!({ "asleepSince": null })).await
    }

    /// Returns when the stack is needed, which may be before it has fallen asleep.
    async fn sleep_until_needed(
        &self,
        answered: &str,
        falling_asleep: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        let StackHandle { host, name, .. } = self.handle;
        let changed = async {
            falling_asleep.await?;
            let asleep = steps::sleeping_generations(name, &host.view.read());
            let is_same = || asleep == steps::sleeping_generations(name, &host.view.read());
            while asleep.is_some() && is_same() {
                sleep(CHECK_INTERVAL).await;
            }
            Ok(())
        };

        tokio::select! {
            () = self.state.signals.until_needed(host, name) => Ok(()),
            () = self.handle.wait_for(|stack| wake_request(stack) != answered) => Ok(()),
            result = changed => result,
        }
    }

    /// Returns the last request to wake that it has answered, or `None` if a service has a mark
    /// again, as after its rollback by hand.
    async fn until_idle(&self) -> Result<Option<String>, Status> {
        while !has_marks(self.handle) {
            let stack = self.handle.newest().await?;
            let (request, status) = (wake_request(&stack), &stack.status);
            if request != status.wake_request {
                self.state.note_use();
            }

            let period = stack.spec.sleep_after_seconds.unwrap_or(u32::MAX);
            let period = Duration::from_secs(period.into());
            let (pause, obstacle) = match self.idle_time(&stack).await {
                Ok(idle) => (period.saturating_sub(idle), String::new()),
                Err(obstacle) => (period.min(OBSTACLE_INTERVAL), obstacle),
            };
            if request != status.wake_request || obstacle != status.sleep_obstacle {
                let answer = json!({ "wakeRequest": request, "sleepObstacle": obstacle });
                self.handle.patch_status(answer).await?;
            }
            if pause.is_zero() {
                return Ok(Some(request.to_owned()));
            }
            drop(timeout(pause, self.until_changed(request)).await);
        }
        Ok(None)
    }

    async fn until_changed(&self, answered: &str) {
        let is_asked = |stack: &Stack| wake_request(stack) != answered;
        while timeout(CHECK_INTERVAL, self.handle.wait_for(is_asked)).await.is_err()
            && !has_marks(self.handle)
        {}
    }

    /// For how long nobody has used the stack. The error says why it must stay awake.
    async fn idle_time(&self, stack: &Stack) -> Result<Duration, String> {
        let StackHandle { host, name, .. } = self.handle;
        if stack.status.phase == Some(DeploymentPhase::Failed) {
            return Err("its last deployment has failed".to_owned());
        }
        let completed = self.completed.get_or_try_init(|| self.complete(stack).boxed()).await?;
        obstacles::check(completed, &host.view.read())?;
        container_files::check_sleep(host, completed, &stack.spec.version).boxed().await?;

        let idle = nodes::idle_time(host, name).await?;
        Ok(idle.min(self.state.used_at.lock().elapsed()))
    }

    async fn complete(&self, stack: &Stack) -> Result<DesiredStack, String> {
        let (host, mut desired) = (&self.handle.host, self.desired.clone()?);
        obstacles::use_running_images(&mut desired, &host.view.read());

        let history = read_history(&host.objects, stack).await.map_err(|status| status.message)?;
        let known = &KnownImages::new(None, &history);
        let pinning = Pinning {
            request: &ImageRequest::default(),
            known,
            purpose: Purpose::Sleep,
            required_registries: "",
            has_compose_file: true,
        };
        images::pin(host, &mut desired, pinning, &|_| {}).await?;
        Ok(desired)
    }
}
