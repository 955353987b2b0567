//! Runs a keeper for each stack while this manager leads.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use pontoon_apiserver::{Informer, InformerUpdate};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::Stack;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::StackHost;
use crate::keeper::Keeper;

/// How many repositories are asked for their newest commit at once, and how many are built.
const POLLS_MAX: usize = 8;
const BUILDS_MAX: usize = 4;

/// Dropping the future stops all keepers. The next leader continues from the objects.
pub async fn run(host: Arc<StackHost>) {
    let mut informer = Informer::of(&host.objects, &[STACKS], &host.stop);
    let (polls, builds) =
        (Arc::new(Semaphore::new(POLLS_MAX)), Arc::new(Semaphore::new(BUILDS_MAX)));
    let mut keepers: HashMap<String, (watch::Sender<Stack>, AbortOnDropHandle<()>)> =
        HashMap::new();

    while let Some(update) = informer.next().await {
        let InformerUpdate::Change(change) = update else { continue };
        let Some(stack) = change.object.and_then(|object| object.typed::<Stack>().ok()) else {
            keepers.remove(&change.name);
            continue;
        };

        let known = keepers.get(&change.name).map(|(sender, _)| sender);
        if let Some(sender) =
            known.filter(|known| known.borrow().metadata.uid == stack.metadata.uid)
        {
            sender.send_replace(stack);
            continue;
        }
        let (sender, stack) = watch::channel(stack);
        let (host, name) = (Arc::clone(&host), change.name.clone());
        let keeper = Keeper {
            host,
            name,
            stack,
            polls: polls.clone(),
            builds: builds.clone(),
            unused: Default::default(),
        };
        keepers.insert(
            change.name,
            (sender, AbortOnDropHandle::new(tokio::spawn(keeper.run().boxed()))),
        );
    }
}
