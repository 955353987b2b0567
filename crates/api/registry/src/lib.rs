//! A registry on the managers, for OCI's distribution API. It is a front on the cluster's loaded
//! images: a pushed tag is one of them, under the name that the client has written.

mod blobs;
mod error;
mod manifests;
mod repository;
mod route;
mod shares;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{HOST, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use pontoon_cluster::rpc::json;
use pontoon_dialect::{ManagerContext, MountedApi};
use pontoon_distribution::changes::ImageNode;
use pontoon_http::{Body, UrlQuery, full};
use pontoon_model::settings::REGISTRY;
use pontoon_rbac::Identity;
use serde_json::json;

use crate::error::{RegistryError, RegistryResult};
use crate::repository::Repository;
use crate::route::{Part, Route};
use crate::uploads::Uploads;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(300);

/// Serves the registry on the port of the Kubernetes API, until the future is dropped.
pub fn run(manager: ManagerContext, node: Arc<dyn ImageNode>, port: u16) -> BoxFuture<'static, ()> {
    let registry = Arc::new(Registry { manager, node, port, uploads: Uploads::default() });
    registry.manager.kube.mount("/v2/", Arc::downgrade(&registry) as _);
    Box::pin(async move {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            registry.uploads.expire();
        }
    })
}

struct Registry {
    manager: ManagerContext,
    node: Arc<dyn ImageNode>,
    port: u16,
    uploads: Uploads,
}

impl MountedApi for Registry {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let is_head = request.method() == Method::HEAD;
            let response = self.handle(&user, request).await;
            let mut response = response.unwrap_or_else(RegistryError::into_response);
            if is_head {
                *response.body_mut() = full("");
            }

            let headers = response.headers_mut();
            headers.insert(
                "docker-distribution-api-version",
                HeaderValue::from_static("registry/2.0"),
            );
            // A browser must not run what was pushed.
            headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            response
        })
    }
}

impl Registry {
    async fn handle(
        &self,
        user: &Identity,
        request: Request<Body>,
    ) -> RegistryResult<Response<Body>> {
        if !REGISTRY.is_on(self.manager.view.read().setting_annotations()) {
            let why = "the registry is off; `pontoon settings set registry=true` turns it on";
            return Err(RegistryError::denied(why));
        }
        if user.is_anonymous() {
            let why = "log in with the token of a service account as the password";
            return Err(RegistryError::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", why));
        }

        let (head, body) = request.into_parts();
        let authority = head.uri.authority().map(http::uri::Authority::as_str);
        let host = authority.or_else(|| head.headers.get(HOST)?.to_str().ok()).unwrap_or_default();
        let query = UrlQuery::parse(head.uri.query().unwrap_or_default()).unwrap_or_default();
        let is_read = matches!(head.method, Method::GET | Method::HEAD);

        let (name, part) = match Route::parse(head.uri.path()) {
            Some(Route::Base) if is_read => return Ok(json(&json!({}))),
            Some(Route::Catalog) if is_read => {
                let names = repository::catalog(self, user).await?;
                return manifests::page("repositories", names, json!({}), &head.uri, &query);
            }
            Some(Route::Repository(name, part)) => (name, part),
            _ => {
                return Err(RegistryError::new(
                    StatusCode::NOT_FOUND,
                    "UNSUPPORTED",
                    "unknown request",
                ));
            }
        };

        let repository = Repository::new(self, user, host, name)?;
        repository.authorize(match part {
            Part::Manifest(_) if head.method == Method::DELETE => "delete",
            Part::Manifest(_) | Part::Blob(_) | Part::Tags if is_read => "get",
            _ => "update",
        })?;
        match (&head.method, part) {
            (_, Part::Tags) if is_read => manifests::tags(&repository, &head.uri, &query).await,
            (_, Part::Manifest(wanted)) if is_read => manifests::get(&repository, wanted).await,
            (&Method::PUT, Part::Manifest(name)) => manifests::put(&repository, name, body).await,
            (&Method::DELETE, Part::Manifest(wanted)) => {
                manifests::delete(&repository, wanted).await
            }
            (_, Part::Blob(digest)) if is_read => blobs::get(&repository, digest, &head).await,
            (&Method::POST, Part::Upload("")) => blobs::begin(&repository, &query, body).await,
            (_, Part::Upload(id)) => blobs::resume(&repository, id, &head, &query, body).await,
            _ => Err(RegistryError::unsupported()),
        }
    }
}
