//! Static sites, which nginx serves: a project's own files, or those that its build makes.

use crate::draft::Draft;
use crate::inputs::ARGUMENT_PORT;
use crate::project::{self, Project, RecipeResult};

pub(crate) const IMAGE: &str = "nginx:stable-alpine";
/// The image exposes it in any case. A container needs no privilege for it.
const PORT: u16 = 80;
/// Signs that a directory has more than files for the public.
const NOT_PUBLIC: [&str; 9] = [
    "*.php",
    "*.py",
    "*.rb",
    "*.go",
    "server.js",
    "Procfile",
    "_config.yml",
    "compose.*ml",
    "docker-compose*",
];
/// Keys, databases and the code of servers, which are left out at any depth.
const NEVER_SERVED: [&str; 12] = [
    "*.db",
    "*.dump",
    "*.key",
    "*.pem",
    "*.php",
    "*.sql",
    "*.sql.gz",
    "*.sqlite*",
    "*.tfstate*",
    "*kubeconfig",
    "id_ed25519",
    "id_rsa",
];

pub(crate) fn draft(project: &Project<'_>) -> RecipeResult<Draft> {
    let public = project.names_in("public")?;
    let (directory, names) =
        match (project.has("index.html"), project::find(&public, &["index.html"])) {
            (true, None) => (".", &project.names),
            (false, Some(_)) => ("public", &public),
            (true, Some(_)) => {
                return Err(
                    "both index.html and public/index.html could be the site; remove one".into()
                );
            }
            (false, None) => return Err("the directory public has no index.html".into()),
        };
    if let Some(file) = project::find(names, &NOT_PUBLIC) {
        return Err(format!(
            "a static site would publish {file}; put only the site's files into a directory `public`"
        ));
    }

    let mut draft = Draft::default();
    draft.summary = format!("a static site; nginx serves {directory}/, without keys and databases");
    draft.ignored.extend(NEVER_SERVED.map(|pattern| format!("**/{pattern}")));
    serve(&mut draft, directory, None);
    Ok(draft)
}

/// Adds the stage that serves a `source` of `COPY`. A single-page application has a `fallback`: the
/// page for the paths that are not files.
pub(crate) fn serve(draft: &mut Draft, source: &str, fallback: Option<&str>) {
    let missing = fallback.map_or_else(|| "=404".to_owned(), |page| format!("/{page}"));

    draft.stage(IMAGE);
    draft.expose(PORT);
    draft.add(format!(
        r"COPY <<END /etc/nginx/nginx.conf
pid /tmp/nginx.pid;
error_log stderr;
events {{}}
http {{
    include mime.types;
    default_type application/octet-stream;
    access_log off;
    client_body_temp_path /tmp/body;
    fastcgi_temp_path /tmp/fastcgi;
    proxy_temp_path /tmp/proxy;
    scgi_temp_path /tmp/scgi;
    uwsgi_temp_path /tmp/uwsgi;
    server {{
        listen ${ARGUMENT_PORT};
        root /site;
        absolute_redirect off;
        log_not_found off;
        server_tokens off;
        add_header Cache-Control no-cache;
        error_page 403 404 =404 /404.html;
        location ~ /[.](?!well-known/) {{ return 404; }}
        location ~ [.]m?js\$ {{ types {{ text/javascript js mjs; }} }}
        location ~ [.](css|gif|ico|jpe?g|png|svg|wasm|webp|woff2?)\$ {{}}
        location = /404.html {{}}
        location / {{ try_files \$uri \$uri.html \$uri/ {missing}; }}
    }}
}}
END"
    ));
    draft.add(format!("COPY --chown=nginx:nginx {source} /site"));
    draft.add("USER nginx");
    draft.add_list("CMD", &["nginx", "-e", "stderr", "-g", "daemon off;"]);
}
