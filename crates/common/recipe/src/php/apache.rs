//! Configures Apache and PHP for production behind the proxy, without root.

use super::access_rules::first_access_rule;
use crate::command;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult, plain};

const START: &str = "start-apache";
/// Only Heroku has the first two, and the others are for development. Apache replaces them all.
const REPLACED: [&str; 4] = ["heroku-php-apache2", "heroku-php-nginx", "artisan serve", "php -S"];
/// The options of Heroku's servers that name a file for the web server, and for PHP.
const SERVER_OPTIONS: [&str; 2] = ["-C", "-c"];
const PHP_OPTIONS: [&str; 3] = ["-F", "-f", "-i"];

const PHP_SETTINGS: &str = r#"RUN cp "$PHP_INI_DIR/php.ini-production" "$PHP_INI_DIR/php.ini"
COPY <<END $PHP_INI_DIR/conf.d/app.ini
expose_php = Off
memory_limit = 256M
post_max_size = 64M
upload_max_filesize = 64M
variables_order = EGPCS
END"#;

const START_SCRIPT: &str = r#"#!/bin/sh
# On SIGTERM, Apache would drop the requests in progress. On SIGWINCH, it finishes them.
apache2-foreground &
server=$!
trap 'kill -WINCH $server; wait $server; exit' TERM INT
wait $server"#;

const SITE: &str = r#"ServerName localhost
ServerTokens Prod
ServerSignature Off
CustomLog /dev/stdout combined
# The proxy discards these headers if a client sends them.
SetEnvIf X-Forwarded-Proto ^https$ HTTPS=on
RemoteIPHeader X-Real-IP
RemoteIPInternalProxy 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 fc00::/7
RedirectMatch 404 /[.](?!well-known/)"#;
/// With the whole project as the document root, these files would be public.
const PRIVATE_FILES: &str = r"RedirectMatch 404 (?i)/(Procfile|id_ed25519|id_rsa)$
RedirectMatch 404 (?i)(/composer[.](json|lock)|kubeconfig)$
RedirectMatch 404 (?i)[.](bak|inc|ini|key|log|pem|ya?ml)$
RedirectMatch 404 (?i)[.](db|dump|sql|sql[.]gz|sqlite3?(-[a-z]+)?|tfstate[^/]*)$
RedirectMatch 404 (?i)^/(server[.]js|docker-compose[.][^/]*|[^/]*[.](go|py|rb))$";

pub(super) fn configure_php(draft: &mut Draft) {
    draft.add(PHP_SETTINGS);
}

pub(super) struct Server {
    pub command: String,
    /// Empty for the top directory. `None` if the Procfile starts another server.
    root: Option<String>,
    /// The configuration files for one of Heroku's servers, each after its option.
    ignored_configs: Vec<(String, String)>,
}

impl Server {
    /// `found` is the directory that has `index.php`.
    pub(super) fn of(web: Option<&str>, found: Option<&str>) -> RecipeResult<Self> {
        let Some(web) = web else {
            let root = found.ok_or(
                "there is no index.php at the top, or in a directory such as public; name the \
                 document root in a Procfile, as `web: heroku-php-apache2 DIRECTORY`",
            )?;
            let root = Some(root.to_owned());
            return Ok(Self { command: START.to_owned(), root, ignored_configs: Vec::new() });
        };

        let last = web.rsplit("&&").next().and_then(|rest| rest.rsplit(';').next());
        let last = last.unwrap_or(web).trim_start();
        let Some((server, arguments)) =
            REPLACED.iter().find_map(|server| Some((*server, last.split_once(server)?.1)))
        else {
            command::check_for_production(web)?;
            return Ok(Self { command: web.to_owned(), root: None, ignored_configs: Vec::new() });
        };

        let words = Vec::from_iter(arguments.split_whitespace().take_while(|it| !it.contains('>')));
        let value_of = |options: &[&str]| {
            words.windows(2).find(|pair| options.contains(&pair[0])).map(|pair| pair[1])
        };
        let root = match (server, &words[..]) {
            ("artisan serve", _) => "public",
            ("php -S", _) => value_of(&["-t"]).or(found).unwrap_or_default(),
            (_, [.., option, _]) if option.starts_with('-') && *option != "-v" => "",
            (_, [.., root]) if !root.starts_with('-') => root,
            _ => "",
        };
        let root = match root.trim_matches(['"', '\'']).trim_start_matches("./").trim_matches('/') {
            "" | "." => "",
            root => plain(root)?,
        };
        let configs = words
            .windows(2)
            .filter(|pair| SERVER_OPTIONS.contains(&pair[0]) || PHP_OPTIONS.contains(&pair[0]));
        let configs =
            configs.map(|pair| (pair[0].to_owned(), pair[1].trim_matches(['"', '\'']).to_owned()));
        Ok(Self {
            command: format!("{}{START}", &web[..web.len() - last.len()]),
            root: Some(root.to_owned()),
            ignored_configs: configs.collect(),
        })
    }

    /// Refuses to publish what the Procfile's own server would keep from visitors.
    pub(super) fn check_access_rules(&self, project: &Project<'_>) -> RecipeResult<()> {
        let configs = self.ignored_configs.iter();
        for (_, file) in configs.filter(|(option, _)| SERVER_OPTIONS.contains(&option.as_str())) {
            let path = file.trim_start_matches("/app/").trim_start_matches("./");
            let config = project.text(path)?;
            if let Some(rule) = first_access_rule(&config) {
                return Err(format!(
                    "{file} restricts access with {rule:?}, but the generated image can't use \
                     that file; move its rules to .htaccess, and remove it from the Procfile"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        match self.root.as_deref() {
            Some("") => "Apache serves the top directory".to_owned(),
            Some(root) => format!("Apache serves {root}/"),
            None => format!("runs `{}`", self.command),
        }
    }

    /// `wrapper` is a program that runs Apache.
    pub(super) fn configure(&self, draft: &mut Draft, has_composer: bool, wrapper: Option<&str>) {
        let Some(root) = &self.root else { return };
        for (_, file) in &self.ignored_configs {
            draft.warn(format!(
                "{file:?} in the Procfile is not used; put web server rules in .htaccess"
            ));
        }

        let mut rules = vec![SITE];
        // An app with a public directory routes all requests through index.php.
        let mut fallback = "\n    FallbackResource /index.php";
        if root.is_empty() {
            rules.push(PRIVATE_FILES);
            rules.extend(has_composer.then_some("RedirectMatch 404 ^/vendor/"));
            fallback = "";
        }

        draft.add("RUN a2enmod expires headers remoteip rewrite \\");
        draft.add("    && a2disconf other-vhosts-access-log \\");
        draft.add("    && echo 'Listen ${PORT}' > /etc/apache2/ports.conf");
        draft.add(format!(
            "COPY <<'END' /etc/apache2/sites-available/000-default.conf
{}
DocumentRoot /app/{root}
<Directory /app/{root}>
    Options FollowSymLinks
    AllowOverride All
    Require all granted
    CGIPassAuth On{fallback}
</Directory>
END",
            rules.join("\n")
        ));
        let script = match wrapper {
            Some(wrapper) => START_SCRIPT.replace("\napache2-", &format!("\n{wrapper} apache2-")),
            None => START_SCRIPT.to_owned(),
        };
        draft.add(format!("COPY --chmod=755 <<'END' /usr/local/bin/{START}\n{script}\nEND"));
    }
}
