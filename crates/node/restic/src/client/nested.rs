//! The calls that concern a root repository together with its nested ones.

use super::Client;
use crate::error::Error;
use crate::nested::by_repository;
use crate::protocol::{RootTask, Task};
use crate::repository::{Nested, Repository, Secret};

impl Client {
    /// The name of the repository, if it is a nested one.
    pub fn nested_name(&self) -> Option<&str> {
        self.repository.nested.as_ref().map(|nested| nested.name.as_str())
    }

    /// A client for each repository at the target alone, the root first.
    pub async fn repositories(&self) -> Result<Vec<Self>, Error> {
        let nested: Vec<Nested> = match self.repository.is_root {
            true => self.call(Task::Root(RootTask::OpenAll), None).await?,
            false => Vec::new(),
        };

        let root = Repository { is_root: false, ..self.repository.clone() };
        let nested = nested.into_iter().map(|nested| self.repository.below(nested));
        let all = std::iter::once(root).chain(nested);
        Ok(all.map(|repository| Self { repository, ..self.clone() }).collect())
    }

    /// What opens one nested repository. Writes nothing.
    pub async fn open_nested(&self, name: &str) -> Result<Repository, Error> {
        let task = Task::Root(RootTask::Open(name.to_owned()));
        Ok(self.repository.below(self.call(task, None).await?))
    }

    /// Like [`Self::open_nested`], but creates the repository if it is missing. Afterwards the
    /// root's password opens it.
    pub async fn create_nested(&self, name: &str) -> Result<Repository, Error> {
        let task = Task::Root(RootTask::Create(name.to_owned()));
        Ok(self.repository.below(self.call(task, None).await?))
    }

    /// Removes the nested repositories that prunes have emptied.
    pub async fn remove_empty_nested(&self) -> Result<(), Error> {
        if !self.repository.is_root {
            return Ok(());
        }
        self.call(Task::Root(RootTask::RemoveEmpty), None).await
    }

    /// Removes snapshots, by their whole ids. One that is gone already is no error. Their data
    /// stays until a prune.
    pub async fn forget(&self, snapshots: &[String]) -> Result<(), Error> {
        let (groups, mut result) = (by_repository(snapshots), Ok(()));
        for client in self.repositories().await? {
            let name = client.nested_name().filter(|_| self.repository.is_root);
            let Some(ids) = groups.get(&name) else { continue };
            match client.call(Task::Forget(ids.clone()), None).await {
                Err(error) if error.is_outage() => return Err(error),
                forgotten => result = result.and(forgotten),
            }
        }
        result
    }

    /// Lets a further password open all repositories at the target.
    pub async fn add_password(&self, password: &Secret) -> Result<(), Error> {
        self.call(Task::Root(RootTask::AddPassword(password.clone())), None).await
    }

    /// Removes another password than the client's from all repositories at the target. Their
    /// master keys stay.
    pub async fn remove_password(&self, former: &Secret) -> Result<(), Error> {
        self.call(Task::Root(RootTask::RemovePassword(former.clone())), None).await
    }
}
