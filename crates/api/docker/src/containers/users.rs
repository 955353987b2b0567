//! Finds the containers that use an image, which must then not be removed.

use pontoon_engine::containers::RunPhase;

use super::view::{ContainerView, ContainerViewer};
use crate::server::DockerServer;

/// A container that uses an image.
pub(crate) struct ImageUser {
    pub id: String,
    /// Of the image.
    pub image_id: String,
    pub is_running: bool,
}

/// All containers of this node with their images.
pub(crate) async fn image_users(server: &DockerServer) -> Vec<ImageUser> {
    let views = ContainerViewer::new(server).await.all(server).await;
    let user = |view: ContainerView| ImageUser {
        is_running: matches!(view.run.phase, RunPhase::Running | RunPhase::Restarting),
        id: view.id,
        image_id: view.image_id,
    };
    views.into_iter().map(user).collect()
}
