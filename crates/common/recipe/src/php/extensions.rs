//! Compiles the PHP extensions that the official image lacks.

use std::collections::BTreeSet;

use crate::command;
use crate::draft::Draft;
use crate::project::RecipeResult;
use crate::request::Request;

const BUILT_IN: &str = "ctype curl date dom fileinfo filter hash iconv json lexbor libxml mbstring \
    mysqlnd opcache openssl pcre pdo pdo_sqlite phar posix random readline reflection session \
    simplexml sodium spl sqlite3 standard tokenizer uri xml xmlreader xmlwriter zend-opcache zlib";

/// The extensions in PHP's source, with the Debian packages that they need.
const BUNDLED: [(&str, &str); 24] = [
    ("bcmath", ""),
    ("bz2", "libbz2-dev"),
    ("calendar", ""),
    ("exif", ""),
    ("ffi", "libffi-dev"),
    ("ftp", "libssl-dev"),
    ("gd", "libfreetype-dev libjpeg-dev libpng-dev libwebp-dev"),
    ("gettext", ""),
    ("gmp", "libgmp-dev"),
    ("intl", "libicu-dev"),
    ("ldap", "libldap-dev"),
    ("mysqli", ""),
    ("pcntl", ""),
    ("pdo_mysql", ""),
    ("pdo_pgsql", "libpq-dev"),
    ("pgsql", "libpq-dev"),
    ("shmop", ""),
    ("soap", "libxml2-dev"),
    ("sockets", ""),
    ("sysvmsg", ""),
    ("sysvsem", ""),
    ("tidy", "libtidy-dev"),
    ("xsl", "libxslt1-dev"),
    ("zip", "libzip-dev"),
];
const PECL: [(&str, &str); 8] = [
    ("amqp", "librabbitmq-dev"),
    ("apcu", ""),
    ("igbinary", ""),
    ("imagick", "libmagickwand-dev"),
    ("memcached", "libmemcached-dev libssl-dev zlib1g-dev"),
    ("mongodb", "libssl-dev"),
    ("redis", ""),
    ("yaml", "libyaml-dev"),
];

pub(super) fn install(
    draft: &mut Draft,
    request: &Request<'_>,
    wanted: impl Iterator<Item = String>,
) -> RecipeResult<()> {
    let wanted = BTreeSet::from_iter(wanted);
    let known = BUNDLED.iter().chain(&PECL).map(|(name, _)| *name);
    let known = BTreeSet::from_iter(known.chain(BUILT_IN.split(' ')));
    if let Some(name) = wanted.iter().find(|name| !known.contains(name.as_str())) {
        return Err(format!(
            "the project needs the PHP extension {name:?}, which is not supported"
        ));
    }

    let select = |table: &[(&'static str, &'static str)]| -> (Vec<_>, Vec<_>) {
        table.iter().copied().filter(|(name, _)| wanted.contains(*name)).unzip()
    };
    let (bundled, bundled_packages) = select(&BUNDLED);
    let (pecl, pecl_packages) = select(&PECL);
    let packages =
        bundled_packages.into_iter().chain(pecl_packages).flat_map(str::split_whitespace);
    draft
        .install_packages(&request.packages_with(&Vec::from_iter(packages.chain([command::INIT]))));

    if bundled.contains(&"gd") {
        draft.add("RUN docker-php-ext-configure gd --with-freetype --with-jpeg --with-webp");
    }
    draft.add(format!("RUN docker-php-ext-install -j \"$(nproc)\" {}", bundled.join(" ")));
    if !pecl.is_empty() {
        let names = pecl.join(" ");
        draft.add(format!("RUN yes '' | pecl install {names} && docker-php-ext-enable {names}"));
    }
    Ok(())
}
