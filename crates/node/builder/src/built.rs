//! An image before it has a name, and how a layer is added to one.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use pontoon_dockerfile::{HistoryEntry, ImageDocument};
use pontoon_image::{Image, ImageStore, LayerStack};
use pontoon_tree::pack_layer;
use serde_json::json;

use crate::disk::{Counted, DiskAllowance};
use crate::error::{BuildError, BuildResult};

/// Layers with their configuration. The layers stay on the node while this exists.
#[derive(Clone, Default)]
pub struct BuiltImage {
    pub layers: LayerStack,
    pub document: ImageDocument,
    /// The digests of the registry images that it was built from, by their names with the tag.
    pub base_images: BTreeMap<String, String>,
}

impl BuiltImage {
    pub(crate) async fn of_image(store: &ImageStore, image: &Image) -> BuildResult<Self> {
        let (layers, config) = store.layers_of(image).await?;
        let document = ImageDocument::parse(&config).map_err(|error| {
            BuildError::new(format!("the configuration of {} is invalid: {error}", image.reference))
        })?;

        Ok(Self { layers, document, base_images: BTreeMap::new() }.with_full_history())
    }

    /// Adds a line to the history for each layer that has none. Clients match the two by position.
    pub(crate) fn with_full_history(mut self) -> Self {
        let history = &mut self.document.history;
        let described = history.iter().filter(|entry| !entry.empty_layer).count();
        let missing = self.layers.directories().len().saturating_sub(described);

        history.extend(std::iter::repeat_n(HistoryEntry::default(), missing));
        self
    }

    /// The configuration as the image has it.
    #[must_use]
    pub fn config(&self) -> Vec<u8> {
        let mut config = json!(self.document);
        config["rootfs"] = json!({"type": "layers", "diff_ids": self.layers.diff_ids()});
        config.to_string().into_bytes()
    }
}

/// Adds the upper directory of an overlay as a layer, unless it is empty. Returns the size of the
/// layer on the disk, too. Blocking.
pub(crate) fn add_changes(
    store: &ImageStore,
    below: &LayerStack,
    upper: &Path,
    disk: &DiskAllowance,
) -> BuildResult<(LayerStack, u64)> {
    if fs::read_dir(upper)?.next().is_none() {
        return Ok((below.clone(), 0));
    }

    let mut tally = disk.tally();
    let added = store
        .add_layer(below, &mut |output| pack_layer(upper, &mut Counted(output, &mut tally)))?;
    disk.charge(tally.bytes)?;
    Ok(added)
}
