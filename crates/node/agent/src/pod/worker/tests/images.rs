//! A fake image manager.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_image::Keychain;

use crate::images::{
    EnsuredImage, ImageManager, ImageUnavailable, ImageUser, LocalImage, PullPolicy,
};

/// An image manager that pulls every image.
#[derive(Default)]
pub(super) struct FakeImageManager {
    pulls_fail: AtomicBool,
    /// The policy of each pull.
    policies: Mutex<Vec<PullPolicy>>,
    /// The credentials of each pull.
    keychains: Mutex<Vec<Keychain>>,
    /// The layers of each image.
    layers: Mutex<Vec<PathBuf>>,
}

impl FakeImageManager {
    pub(super) fn fail_pulls(&self) {
        self.pulls_fail.store(true, Ordering::Relaxed);
    }

    pub(super) fn allow_pulls(&self) {
        self.pulls_fail.store(false, Ordering::Relaxed);
    }

    /// Gives all images the files in this directory.
    pub(super) fn set_files(&self, directory: PathBuf) {
        *self.layers.lock() = vec![directory];
    }

    /// The policies by which images were pulled.
    pub(super) fn policies(&self) -> Vec<PullPolicy> {
        self.policies.lock().clone()
    }

    /// The credentials with which images were pulled.
    pub(super) fn keychains(&self) -> Vec<Keychain> {
        self.keychains.lock().clone()
    }
}

impl ImageManager for FakeImageManager {
    fn is_present(&self, _: &str, _: PullPolicy) -> bool {
        false
    }

    fn ensure<'a>(
        &'a self,
        name: &'a str,
        policy: PullPolicy,
        user: &'a ImageUser,
    ) -> BoxFuture<'a, Result<EnsuredImage, ImageUnavailable>> {
        Box::pin(async move {
            self.policies.lock().push(policy);
            self.keychains.lock().push(user.keychain.clone());
            if self.pulls_fail.load(Ordering::Relaxed) {
                return Err(ImageUnavailable {
                    reason: "ErrImagePull",
                    message: format!("{name} not found"),
                });
            }
            let layers = self.layers.lock().clone();
            let mut image = LocalImage { layers, ..LocalImage::default() };
            image.defaults.entrypoint = vec!["/run".into()];
            Ok(EnsuredImage { image, fetched: true, stale: None })
        })
    }
}
