//! Which repositories need credentials, as far as this node knows, and how a list of the images
//! that someone has access to names them.

use super::{ImageStore, StoreState};
use crate::image::Image;
use crate::reference::ImageReference;
use crate::visibility::{FILE, Visibility};

/// Above this, the repositories without an image are forgotten.
const REPOSITORIES_MAX: usize = 2000;

impl ImageStore {
    /// What this node knows about the repository of an image.
    pub fn visibility(&self, name: &ImageReference) -> Option<Visibility> {
        let repository = self.fully_qualified(name).name();
        self.state.repositories.lock().0.get(&repository).copied()
    }

    /// Records the visibility of an image's repository. It is durable unless the disk fails.
    pub async fn set_visibility(&self, name: &ImageReference, visibility: Visibility) {
        if self.visibility(name) == Some(visibility) {
            return;
        }
        let repository = self.fully_qualified(name).name();
        let is_full = self.state.repositories.lock().0.len() >= REPOSITORIES_MAX;
        let in_use = is_full.then(|| {
            let images = self.images();
            Vec::from_iter(images.iter().map(|it| self.fully_qualified(&it.reference).name()))
        });

        let save = move |state: &StoreState| {
            let mut repositories = state.repositories.lock();
            if let Some(in_use) = in_use {
                repositories.0.retain(|repository, _| in_use.contains(repository));
            }
            repositories.0.insert(repository, visibility);
            let json = serde_json::to_vec(&*repositories).expect("plain data becomes JSON");
            state.files.write_file(FILE, &json)
        };
        if let Err(error) = self.blocking(save).await {
            tracing::warn!(image = %name, %error, "cannot save whether an image is private");
        }
    }

    /// How an access list names an image: `REPOSITORY@DIGEST`, or `REPOSITORY:TAG` if the name has
    /// no digest.
    pub fn access_entry(&self, name: &ImageReference) -> String {
        let repository = self.fully_qualified(name).name();
        match name.digest() {
            Some(digest) => format!("{repository}@{digest}"),
            None => format!("{repository}:{}", name.tag().unwrap_or("latest")),
        }
    }

    /// Whether an access list has the image that was found under this name.
    pub fn is_listed(&self, list: &[String], name: &ImageReference, image: &Image) -> bool {
        let names = [name.clone(), name.pinned(image.digest), name.pinned(image.target())];
        names.iter().any(|name| list.contains(&self.access_entry(name)))
    }
}
