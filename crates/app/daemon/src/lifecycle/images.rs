//! Gives changes of images the node's present membership.

use std::path::Path;

use futures::future::BoxFuture;
use pontoon_agent::recorded_layers;
use pontoon_cluster::rpc::error_chain;
use pontoon_distribution::Images;
use pontoon_distribution::changes::{ImageMember, ImageNode, LayerReader};

use super::Lifecycle;

impl ImageNode for Lifecycle {
    fn images(&self) -> &Images {
        &self.images
    }

    fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    fn recorded_layers(&self) -> LayerReader {
        let data_dir = self.config.data_dir.clone();
        Box::new(move || recorded_layers(&data_dir).map_err(|error| error_chain(&error)))
    }

    fn image_member(&self) -> BoxFuture<'_, Option<ImageMember>> {
        Box::pin(async move {
            let member = self.member().await?;
            let manager = member.manager().ok();
            let agent = member.agent().clone();
            Some(ImageMember {
                images: member.images().clone(),
                layers_in_use: Box::new(move || {
                    agent.layers_in_use().map_err(|error| error_chain(&error))
                }),
                manager: manager.map(|manager| (manager.store.clone(), manager.quorum.clone())),
            })
        })
    }
}
