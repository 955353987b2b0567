//! Serves the files below `assets`, which `build.rs` has compressed. Their path has the digest of
//! all of them, so that browsers keep them for good. The documents name that path.

// The assets are ES modules with `lit-html` and no build step, because `cargo build` must not need
// Node.js, and generated files in Git go stale. That was the only reason to prefer them to Preact.
// A first visit has a budget of 90 kB. `tsc` checks JSDoc types and the expressions in templates,
// but only the browser tests check markup.

use std::io::{Read, Write};
use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY,
    CONTENT_TYPE, LOCATION, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};

// `ASSETS_PATH`, and `FILES` with the names in order and the content in gzip.
include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// The paths below `/ui` that `assets/api/types.js` names. They are not views of the dashboard.
const REQUESTS: &[&str] = &[
    "/ui/session",
    "/ui/oidc",
    "/ui/live",
    "/ui/history",
    "/ui/objects",
    "/ui/tunnel",
    "/ui/disks",
    "/ui/paths",
    "/ui/stack",
    "/ui/templates",
];

/// A Content-Security-Policy with these sources of styles, and of documents that may frame it.
macro_rules! policy {
    ($styles:literal, $ancestors:literal) => {
        concat!(
            "default-src 'none'; script-src 'self'; style-src ",
            $styles,
            "; img-src 'self' data:; connect-src 'self'; frame-src 'self'; base-uri 'none'; ",
            "form-action 'none'; frame-ancestors ",
            $ancestors,
            "; require-trusted-types-for 'script'; trusted-types lit-html"
        )
    };
}

const DASHBOARD_POLICY: &str = policy!("'self'", "'none'");
/// xterm.js creates `<style>` elements.
const TERMINAL_POLICY: &str = policy!("'self' 'unsafe-inline'", "'self'");
/// For what is not a document of the dashboard: whatever it contains, it runs and loads nothing.
const SANDBOX_POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";

static CLUSTER_DOCUMENT: LazyLock<Content> = LazyLock::new(|| document("index.html", "cluster"));
static CATALOG_DOCUMENT: LazyLock<Content> = LazyLock::new(|| document("index.html", "catalog"));
static TERMINAL: LazyLock<Content> = LazyLock::new(|| document("terminal.html", "cluster"));
/// The contents of `FILES`, in their order.
static CONTENTS: LazyLock<Vec<Content>> = LazyLock::new(|| {
    FILES.iter().map(|(_, gzip)| Content::new(Bytes::from_static(gzip))).collect()
});

/// The content of a file. All responses share it, since anybody may request many at once.
struct Content {
    gzip: Bytes,
    plain: OnceLock<Bytes>,
}

impl Content {
    fn new(gzip: Bytes) -> Self {
        Self { gzip, plain: OnceLock::new() }
    }

    fn plain(&self) -> &Bytes {
        self.plain.get_or_init(|| inflate(&self.gzip).into())
    }
}

/// What the dashboard shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DashboardMode {
    /// Everything, to users who are signed in.
    Cluster,
    /// Consul's catalog, on Consul's port.
    Catalog,
}

/// The response to a request for a file or a view of the dashboard; `None` for other requests.
#[must_use]
pub fn serve(
    mode: DashboardMode,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    if ![Method::GET, Method::HEAD].contains(method) || REQUESTS.contains(&path) {
        return None;
    }
    // Programs that check Consul's port expect 200 there.
    let leads_to_dashboard =
        mode == DashboardMode::Cluster || accepts(headers, &ACCEPT, "text/html");
    if path == "/ui" || (path == "/" && leads_to_dashboard) {
        let mut response = without_content(StatusCode::FOUND);
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("/ui/"));
        return Some(response);
    }
    let view = path.strip_prefix("/ui/")?;
    if view.starts_with("assets/") {
        return Some(
            asset(path, headers).unwrap_or_else(|| without_content(StatusCode::NOT_FOUND)),
        );
    }
    let (content, policy): (&Content, _) = match mode {
        DashboardMode::Cluster if view == "terminal" => (&TERMINAL, TERMINAL_POLICY),
        DashboardMode::Cluster => (&CLUSTER_DOCUMENT, DASHBOARD_POLICY),
        DashboardMode::Catalog => (&CATALOG_DOCUMENT, DASHBOARD_POLICY),
    };
    let mut response = with_content(content, "text/html; charset=utf-8", headers);
    protect(response.headers_mut(), policy, "no-cache");
    Some(response)
}

/// Adds the headers with which a browser neither runs nor keeps a response.
pub(crate) fn sandbox(headers: &mut HeaderMap) {
    protect(headers, SANDBOX_POLICY, "no-store");
}

fn protect(headers: &mut HeaderMap, policy: &'static str, caching: &'static str) {
    let value = HeaderValue::from_static;
    headers.insert(CONTENT_SECURITY_POLICY, value(policy));
    headers.insert(CACHE_CONTROL, value(caching));
    headers.insert(X_CONTENT_TYPE_OPTIONS, value("nosniff"));
    headers.insert(REFERRER_POLICY, value("no-referrer"));
    headers.insert("cross-origin-opener-policy", value("same-origin"));
    headers.insert("cross-origin-resource-policy", value("same-origin"));
}

fn asset(path: &str, headers: &HeaderMap) -> Option<Response<Bytes>> {
    let name = path.strip_prefix(ASSETS_PATH)?.strip_prefix('/')?;
    let content_type = match name.rsplit('.').next() {
        // Documents are served with their placeholders replaced.
        Some("html") => return None,
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        _ => "text/plain; charset=utf-8",
    };
    let mut response = with_content(find(name)?, content_type, headers);
    protect(response.headers_mut(), DASHBOARD_POLICY, "public, max-age=31536000, immutable");
    Some(response)
}

fn find(name: &str) -> Option<&'static Content> {
    let index = FILES.binary_search_by_key(&name, |(name, _)| name).ok()?;
    Some(&CONTENTS[index])
}

/// A document with its placeholders replaced.
fn document(name: &str, mode: &str) -> Content {
    let template = find(name).expect("the documents are among the assets");
    let text = String::from_utf8_lossy(template.plain());
    let text = text.replace("{{assets}}", ASSETS_PATH).replace("{{mode}}", mode);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
    let written = gzip.write_all(text.as_bytes()).and_then(|()| gzip.finish());
    Content::new(written.expect("memory can be written").into())
}

fn inflate(gzip: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    GzDecoder::new(gzip).read_to_end(&mut content).expect("this crate has compressed it");
    content
}

fn with_content(
    content: &Content,
    content_type: &'static str,
    request: &HeaderMap,
) -> Response<Bytes> {
    let is_compressed = accepts(request, &ACCEPT_ENCODING, "gzip");
    let body = if is_compressed { &content.gzip } else { content.plain() };
    let mut response = Response::new(body.clone());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    if is_compressed {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

fn without_content(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    sandbox(response.headers_mut());
    response
}

/// Whether a header such as `Accept` names this value, with a weight above 0.
fn accepts(headers: &HeaderMap, name: &http::HeaderName, wanted: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|item| {
        let (value, parameter) = item.split_once(';').unwrap_or((item, ""));
        let weight = parameter.trim().strip_prefix("q=").and_then(|q| q.parse::<f32>().ok());
        value.trim().eq_ignore_ascii_case(wanted) && weight.is_none_or(|weight| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(
        mode: DashboardMode,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Option<Response<Bytes>> {
        serve(mode, &Method::GET, path, &crate::headers(headers))
    }

    fn text(mode: DashboardMode, path: &str) -> String {
        String::from_utf8(get(mode, path, &[]).unwrap().into_body().into()).unwrap()
    }

    #[test]
    fn each_view_gets_the_document_of_its_mode() {
        let page = text(DashboardMode::Cluster, "/ui/");
        assert!(page.contains(ASSETS_PATH) && !page.contains("{{"), "{page}");
        assert_eq!(text(DashboardMode::Cluster, "/ui/apps/shop/cart"), page);
        assert_ne!(text(DashboardMode::Cluster, "/ui/terminal"), page);
        assert_ne!(text(DashboardMode::Catalog, "/ui/"), page);
        for path in ["/ui/session", "/ui/history", "/uix", "/v1/kv/ui/", "/api"] {
            assert!(get(DashboardMode::Cluster, path, &[]).is_none(), "{path}");
        }
        assert!(serve(DashboardMode::Cluster, &Method::POST, "/ui/", &HeaderMap::new()).is_none());
    }

    #[test]
    fn only_the_terminal_may_have_inline_styles_and_be_framed() {
        for (mode, path, is_relaxed) in [
            (DashboardMode::Cluster, "/ui/", false),
            (DashboardMode::Cluster, "/ui/terminal", true),
            (DashboardMode::Catalog, "/ui/terminal", false),
        ] {
            let response = get(mode, path, &[]).unwrap();
            let policy = response.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap();
            assert_eq!(policy.contains("unsafe"), is_relaxed, "{policy}");
            assert_eq!(policy.contains("frame-ancestors 'none'"), !is_relaxed, "{policy}");
            assert!(policy.contains("script-src 'self';"), "{policy}");
        }
    }

    #[test]
    fn assets_are_served_below_their_digest_alone() {
        let path = format!("{ASSETS_PATH}/api/types.js");
        let with = |encoding| get(DashboardMode::Cluster, &path, &[("accept-encoding", encoding)]);
        let (compressed, plain) = (with("br, gzip;q=0.5").unwrap(), with("gzip;q=0").unwrap());
        assert_eq!(plain.body().as_ref(), include_bytes!("../assets/api/types.js"));
        assert_eq!(inflate(compressed.body()), *plain.body());
        assert_eq!(with("identity").unwrap().body().as_ptr(), plain.body().as_ptr(), "one copy");
        assert!(compressed.headers()[CACHE_CONTROL].to_str().unwrap().contains("immutable"));
        let below = ["index.html", "../Cargo.toml", "api", ""];
        let below = below.map(|name| format!("{ASSETS_PATH}/{name}"));
        for path in below.iter().map(String::as_str).chain(["/ui/assets/0/api/types.js"]) {
            let response = get(DashboardMode::Cluster, path, &[]).unwrap();
            assert_eq!(response.status(), StatusCode::NOT_FOUND, "{path}");
            assert_eq!(response.headers()[CACHE_CONTROL], "no-store");
        }
    }

    #[test]
    fn the_root_of_consuls_port_leads_only_browsers_to_the_dashboard() {
        let browser = [("accept", "text/html,*/*;q=0.8")];
        assert_eq!(get(DashboardMode::Catalog, "/", &browser).unwrap().headers()[LOCATION], "/ui/");
        assert!(get(DashboardMode::Catalog, "/", &[("accept", "*/*")]).is_none());
        assert!(get(DashboardMode::Cluster, "/", &[]).is_some());
    }
}
