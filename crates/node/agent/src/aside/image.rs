//! The image of a verification container, which can come from a backup.

use std::io;
use std::path::Path;
use std::sync::Arc;

use pontoon_image::{Digest, Image, ImageReference, UnnamedImage};

use super::recipe::Recipe;
use crate::agent::Agent;

fn digest_of(recipe: &Recipe) -> Option<Digest> {
    recipe.image_id.parse::<ImageReference>().ok()?.digest().copied()
}

impl Agent {
    /// The exact image of a recipe, if this node has it under any name.
    #[must_use]
    pub fn image_of_recipe(&self, recipe: &Recipe) -> Option<Arc<Image>> {
        let digest = digest_of(recipe)?;
        self.images().images().into_iter().find(|image| image.runs_here && image.is(&digest))
    }

    /// Makes a recipe use the copy of its image in an OCI layout. Keep the result while containers
    /// run on it. The image gets no name, because a backup must not change what other pods run.
    ///
    /// # Errors
    /// `InvalidData` if the layout is damaged.
    pub async fn use_image_in(
        &self,
        layout: &Path,
        recipe: &mut Recipe,
    ) -> io::Result<UnnamedImage> {
        let digest = digest_of(recipe).ok_or(io::ErrorKind::InvalidData)?;
        let image = self.images().unpack_from_layout(layout, digest).await.map_err(|error| {
            let kind = if error.is_damaged_layout() {
                io::ErrorKind::InvalidData
            } else {
                io::ErrorKind::Other
            };
            io::Error::new(kind, format!("cannot load {} from the backup: {error}", recipe.image))
        })?;
        recipe.layers.clone_from(&image.layers);
        Ok(image)
    }
}
