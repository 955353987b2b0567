//! The names of the options, which docs/reference/site-options.md describes.

/// What all names begin with.
pub const PREFIX: &str = "ingress.pontoon.io/";

macro_rules! options {
    ($($constant:ident = $name:literal,)*) => {
        $(pub const $constant: &str = concat!("ingress.pontoon.io/", $name);)*

        /// All names. Each comes before those that refine it.
        pub const ALL: &[&str] = &[$($constant),*];
    };
}

options! {
    ALLOWLIST = "allowlist",
    DENYLIST = "denylist",
    BASIC_AUTH = "basic-auth",
    BASIC_AUTH_SECRET = "basic-auth-secret",
    BASIC_AUTH_REALM = "basic-auth-realm",
    BASIC_AUTH_USER_HEADER = "basic-auth-user-header",
    BASIC_AUTH_KEEP_HEADER = "basic-auth-keep-header",
    FORWARD_AUTH = "forward-auth",
    FORWARD_AUTH_HEADERS = "forward-auth-headers",
    FORWARD_AUTH_HEADERS_PATTERN = "forward-auth-headers-pattern",
    FORWARD_AUTH_REQUEST_HEADERS = "forward-auth-request-headers",
    FORWARD_AUTH_COOKIES = "forward-auth-cookies",
    FORWARD_AUTH_SIGN_IN = "forward-auth-sign-in",
    FORWARD_AUTH_KEEP_METHOD = "forward-auth-keep-method",
    FORWARD_AUTH_KEEP_LOCATION = "forward-auth-keep-location",
    FORWARD_AUTH_MAX_BODY = "forward-auth-max-body",
    RATE_LIMIT = "rate-limit",
    REDIRECT = "redirect",
    REQUEST_HEADERS = "request-headers",
    REQUEST_HEADERS_BEFORE_AUTH = "request-headers-before-auth",
    RESPONSE_HEADERS = "response-headers",
    HSTS = "hsts",
    COMPRESS = "compress",
    COMPRESS_MIN_SIZE = "compress-min-size",
    COMPRESS_TYPES = "compress-types",
    COMPRESS_EXCLUDED_TYPES = "compress-excluded-types",
    ERROR_PAGE = "error-page",
    ERROR_SERVICE = "error-service",
    ERROR_STATUSES = "error-statuses",
    MAINTENANCE = "maintenance",
    MAINTENANCE_PAGE = "maintenance-page",
    MAINTENANCE_ALLOWLIST = "maintenance-allowlist",
}

/// Those that decide who reaches a site.
pub const GUARDS: [&str; 5] = [ALLOWLIST, DENYLIST, BASIC_AUTH, BASIC_AUTH_SECRET, FORWARD_AUTH];
/// Those whose value is a URL that may name a Service.
pub const WITH_SERVICES: [&str; 2] = [FORWARD_AUTH, ERROR_SERVICE];
/// Those without which a site is still served.
pub(super) const COSMETIC: [&str; 10] = [
    RESPONSE_HEADERS,
    HSTS,
    COMPRESS,
    COMPRESS_MIN_SIZE,
    COMPRESS_TYPES,
    COMPRESS_EXCLUDED_TYPES,
    ERROR_PAGE,
    ERROR_SERVICE,
    ERROR_STATUSES,
    MAINTENANCE_PAGE,
];
