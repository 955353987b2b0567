//! The node's images for Docker's API.

use std::slice;
use std::sync::Arc;

use pontoon_builder::{ImageArchive, ImageHost, NewImages};
use pontoon_distribution::changes::{self, ChangedImage, ImageChangeError, ImageNode};
use pontoon_docker_types::error::{DockerError, HostFuture};
use pontoon_http::Body;
use pontoon_image::{
    Image, ImageReference, ImageStore, ImportChanges, Keychain, LayerStack, Progress,
    RegistryConfig, Removed,
};

use super::error::docker_error;
use super::host::DockerNode;

impl ImageHost for DockerNode {
    fn image_store(&self) -> ImageStore {
        self.lifecycle.images.store.clone()
    }

    fn registries(&self) -> Arc<RegistryConfig> {
        self.lifecycle.images.registries.clone()
    }

    fn is_loaded_image<'a>(&'a self, reference: &'a ImageReference) -> HostFuture<'a, bool> {
        Box::pin(async move { Ok(changes::is_loaded(&*self.lifecycle, reference).await) })
    }

    fn pull_image<'a>(
        &'a self,
        reference: &'a ImageReference,
        keychain: &'a Keychain,
        progress: Progress,
    ) -> HostFuture<'a, Arc<Image>> {
        Box::pin(async move {
            let lifecycle = &*self.lifecycle;
            let store = &lifecycle.images.store;
            if store.get_any_platform(reference).is_none() {
                // The image may have been loaded at a manager, and not be in a registry.
                changes::copy_missing(lifecycle, slice::from_ref(reference)).await?;
                if let Some(image) = store.get(reference) {
                    return Ok(image);
                }
            }
            let member = lifecycle.image_member().await;
            changes::check_pull(member.as_ref(), reference).map_err(docker_error)?;
            let pulled =
                changes::pull(lifecycle, member.as_ref(), reference, keychain, progress).await;
            pulled.map_err(change_error)
        })
    }

    fn load_images(&self, archive: ImageArchive, progress: Progress) -> HostFuture<'_, NewImages> {
        Box::pin(async move {
            let loaded = changes::load(&*self.lifecycle, archive, progress).await;
            let (references, warning) = loaded.map_err(change_error)?;
            Ok(NewImages { references, warning })
        })
    }

    fn import_image<'a>(
        &'a self,
        archive: ImageArchive,
        reference: &'a ImageReference,
        changes: ImportChanges,
    ) -> HostFuture<'a, NewImages> {
        Box::pin(async move {
            let imported = changes::import(&*self.lifecycle, archive, reference, changes).await;
            Ok(new_image(reference, imported.map_err(change_error)?))
        })
    }

    fn tag_image<'a>(
        &'a self,
        source: &'a ImageReference,
        target: &'a ImageReference,
    ) -> HostFuture<'a, NewImages> {
        Box::pin(async move {
            let tagged = changes::tag(&*self.lifecycle, source, target).await;
            Ok(new_image(target, tagged.map_err(change_error)?))
        })
    }

    fn remove_image<'a>(&'a self, reference: &'a ImageReference) -> HostFuture<'a, Removed> {
        Box::pin(
            async move { changes::remove(&*self.lifecycle, reference).await.map_err(change_error) },
        )
    }

    fn add_built_image<'a>(
        &'a self,
        layers: &'a LayerStack,
        config: &'a [u8],
        references: &'a [ImageReference],
    ) -> HostFuture<'a, (Arc<Image>, Option<String>)> {
        Box::pin(async move {
            let added = changes::add_built(&*self.lifecycle, layers, config, references).await;
            added.map(|ChangedImage { image, warning }| (image, warning)).map_err(change_error)
        })
    }

    fn collect_garbage(&self) -> HostFuture<'_, Removed> {
        Box::pin(
            async move { changes::collect_garbage(&*self.lifecycle).await.map_err(change_error) },
        )
    }

    fn save_images(&self, references: Vec<ImageReference>) -> HostFuture<'_, Body> {
        Box::pin(
            async move { changes::save(&*self.lifecycle, &references).await.map_err(change_error) },
        )
    }
}

fn new_image(reference: &ImageReference, changed: ChangedImage) -> NewImages {
    NewImages { references: vec![reference.clone()], warning: changed.warning }
}

fn change_error(error: ImageChangeError) -> DockerError {
    match error {
        ImageChangeError::Image(error) => error.into(),
        ImageChangeError::Refused(error) => docker_error(error),
    }
}
