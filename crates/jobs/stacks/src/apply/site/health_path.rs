//! Decides whether a version can be expected to serve its `--health-path`.

use pontoon_stack_types::rollback::current_release;
use pontoon_stack_types::{StackDeployment, StackVersion};

/// Whether `version` keeps running code that has never been tested at its health path. A rollback
/// keeps the option, although the older code may not have that route.
pub(crate) fn predates_path(version: &StackVersion, earlier: &[StackDeployment]) -> bool {
    let Some(current) = current_release(earlier) else { return false };
    let running = &current.spec.version;
    let Some((old, new)) = running.app.as_ref().zip(version.app.as_ref()) else { return false };

    let is_same_code = running.builds == version.builds && old.image == new.image;
    let path = new.health_path.trim_end_matches('/');
    let was_tested = current.status.sites_after.keys().any(|site| site.ends_with(path));
    is_same_code && old.health_path == new.health_path && !was_tested
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::DeploymentPhase;
    use pontoon_stack_types::AppSettings;

    use super::*;

    fn version(image: &str, health_path: &str) -> StackVersion {
        let app = AppSettings {
            image: image.to_owned(),
            health_path: health_path.to_owned(),
            ..AppSettings::default()
        };
        StackVersion { app: Some(app), ..StackVersion::default() }
    }

    fn history(tested_site: &str) -> [StackDeployment; 1] {
        let mut deployment = StackDeployment::default();
        deployment.spec.version = version("shop:1", "/up");
        deployment.status.phase = DeploymentPhase::Succeeded;
        deployment.status.sites_after.insert(tested_site.to_owned(), 200);
        [deployment]
    }

    #[test]
    fn only_code_that_was_rolled_back_skips_the_path() {
        let rolled_back = history("shop.test");
        assert!(predates_path(&version("shop:1", "/up"), &rolled_back));
        assert!(!predates_path(&version("shop:2", "/up"), &rolled_back));
        assert!(!predates_path(&version("shop:1", "/ready"), &rolled_back));
        assert!(!predates_path(&version("shop:1", "/up"), &history("shop.test/up")));
        assert!(!predates_path(&version("shop:1", "/up"), &[]));
    }
}
