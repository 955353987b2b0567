//! Finds the rules in an nginx or Apache configuration file that keep visitors out.

/// The directives that always restrict access.
const RESTRICTING: [&str; 8] = [
    "auth_basic",
    "auth_request",
    "authtype",
    "deny",
    "internal",
    "limit_except",
    "secure_link",
    "ssl_verify_client",
];
/// The files that come with nginx. Any other included file may have rules.
const STOCK_FILES: [&str; 3] = ["fastcgi.conf", "fastcgi_params", "mime.types"];

/// The first directive that may deny a request.
pub(super) fn first_access_rule(config: &str) -> Option<&str> {
    let lines = config.lines().map(|line| line.split(" #").next().unwrap_or(line).trim());
    let lines = lines.filter(|line| !line.starts_with('#'));
    // Apache has one directive on each line, and its patterns may contain braces.
    if let Some(line) = lines.clone().find(|line| !line.contains(';') && denies(line)) {
        return Some(line);
    }

    let mut location = "";
    lines.flat_map(|line| line.split_inclusive([';', '{', '}'])).find_map(|part| {
        let directive = part.trim_end_matches([';', '{', '}']).trim();
        let is_rule = denies(directive) && !is_needless(location, directive);
        if part.ends_with(['{', '}']) {
            location = if part.ends_with('{') { directive } else { "" };
        }
        is_rule.then_some(directive)
    })
}

/// Whether a rule of nginx only hides dotfiles, as the generated image does, or keeps `index.php`
/// out of URLs. Laravel and Symfony recommend these rules.
fn is_needless(location: &str, directive: &str) -> bool {
    let pattern = location.split_whitespace().last().unwrap_or_default();
    let is_for_dotfiles = pattern.starts_with(r"/\.") && !pattern.contains('|');
    is_for_dotfiles || (directive == "internal" && pattern.contains(r"index\.php"))
}

fn denies(directive: &str) -> bool {
    let directive = directive.to_lowercase();
    let words = Vec::from_iter(directive.split_whitespace());
    match words[..] {
        ["require", "all", "granted"] => false,
        ["require" | "includeoptional", ..] => true,
        ["include", file, ..] => !STOCK_FILES.contains(&file),
        ["return" | "redirect" | "redirectmatch", status, ..] => {
            status.starts_with('4') || status == "gone"
        }
        ["rewriterule", _, _, flags] => flags
            .trim_matches(['[', ']'])
            .split(',')
            .any(|flag| ["f", "forbidden", "g", "gone"].contains(&flag) || flag.contains("=40")),
        [name, ..] => RESTRICTING.contains(&name),
        [] => false,
    }
}
