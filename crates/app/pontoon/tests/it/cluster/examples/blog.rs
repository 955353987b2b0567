//! WordPress and MariaDB. The data is an upload: a row in the database, and a file in the volume
//! that is listed before the one above it.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use super::installation::{Form, Installation, PASSWORD, docker, request};
use super::{Application, Part, cluster_for, keeps_its_data, templates};
use crate::harness::scenario;
use crate::world::{World, wait_until};

const BLOG: Application = Application {
    name: "blog",
    parts: &[
        Part { service: "wordpress", workload: "deployment/blog", image: "wordpress:7.1" },
        Part { service: "db", workload: "blog-db-0", image: "mariadb:11.8" },
    ],
    settings: ["expose_php = Off", "expose_php = On"],
    write,
    read,
};
const UPLOAD: &str = "The boat is afloat.\n";

scenario!(keeps_its_data: || cluster_for(&BLOG) => [
    with_pontoon_deploy,
    with_docker_compose,
    with_helm,
    templates::mariadb,
]);

fn with_docker_compose(world: &World) {
    keeps_its_data(world, &BLOG, Form::DockerCompose).down();
    assert_upload_is_in_its_volume(world, "a");
}

fn with_pontoon_deploy(world: &World) {
    keeps_its_data(world, &BLOG, Form::PontoonDeploy).down();
    assert_upload_is_in_its_volume(world, "b");
}

/// The volume above is an `emptyDir`, so an upload there would not outlive the upgrade.
fn with_helm(world: &World) {
    keeps_its_data(world, &BLOG, Form::Helm);
}

fn assert_upload_is_in_its_volume(world: &World, node: &str) {
    let line =
        "run --rm -v blog_content:/content wordpress:next sh -c 'cat /content/uploads/*/*/*'";
    assert_eq!(docker(world, node, line).expect_ok().out, UPLOAD);
}

fn url(blog: &Installation, path: &str) -> String {
    format!("{}{path}", blog.url(8081, 30081))
}

fn write(blog: &Installation) {
    let installer = url(blog, "/wp-admin/install.php");
    wait_until("WordPress has found its database", || request(&installer, &[]));
    let form = format!(
        "weblog_title=Boats&user_name=admin&admin_password={PASSWORD}&admin_password2={PASSWORD}\
         &admin_email=admin@example.test"
    );
    let (_, page) = request(&format!("{installer}?step=2"), &["--data", &form]).unwrap();
    assert!(page.contains("Success!"), "{page}");
    let call = format!(
        "<methodCall><methodName>wp.uploadFile</methodName><params>\
         <param><value>1</value></param>\
         <param><value>admin</value></param>\
         <param><value>{PASSWORD}</value></param>\
         <param><value><struct>\
         <member><name>name</name><value>boat.txt</value></member>\
         <member><name>type</name><value>text/plain</value></member>\
         <member><name>bits</name><value><base64>{}</base64></value></member>\
         </struct></value></param></params></methodCall>",
        BASE64_STANDARD.encode(UPLOAD)
    );
    let (_, answer) = request(&url(blog, "/xmlrpc.php"), &["--data", &call]).unwrap();
    assert!(answer.contains("/boat.txt"), "{answer}");
}

fn read(blog: &Installation) -> Option<String> {
    let (head, uploads) = request(&url(blog, "/?rest_route=/wp/v2/media"), &[])?;
    let uploads: Value = serde_json::from_str(&uploads).ok()?;
    request(uploads[0]["source_url"].as_str()?, &[]).filter(|(_, file)| file == UPLOAD)?;
    let shows_php = head.contains("X-Powered-By: PHP");
    Some(BLOG.settings[usize::from(shows_php)].to_owned())
}
