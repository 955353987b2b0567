//! Options of `pontoon image`.

use std::path::PathBuf;

use clap::Subcommand;

use super::Confirm;
use super::values::image;

/// Commands on images.
#[derive(Subcommand)]
pub enum ImageCommand {
    /// List the images on this node, or on the manager that you're connected to
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon image ls")]
    Ls,
    /// Load images from a Docker or OCI archive, for all nodes
    #[command(after_help = "Examples:\n  docker save web:1 | pontoon image load -")]
    Load {
        /// The archive, or `-` for standard input
        file: PathBuf,
    },
    /// Save images to an archive for `docker load` or `pontoon image load`
    #[command(
        after_help = "Examples:\n  pontoon image save web:1 > web.tar\n  pontoon image save web:1 db:2 --file images.tar"
    )]
    Save {
        /// Image names
        #[arg(required = true, value_name = "REFERENCE", value_parser = image)]
        references: Vec<String>,
        /// Archive to create. The file must not already exist [default: standard output]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Tag an image, for all nodes
    #[command(after_help = "Examples:\n  pontoon image tag web:1 web:stable")]
    Tag {
        /// Image name
        #[arg(value_parser = image)]
        source: String,
        /// New name for the image. If the name is already in use, it will point to this image
        /// instead
        #[arg(value_parser = image)]
        target: String,
    },
    /// Create an image from a root filesystem, for all nodes
    #[command(
        after_help = "Examples:\n  pontoon image import rootfs.tar box:1 --entrypoint /bin/sh\n  pontoon image import rootfs.tar web:1 --user 1000 --cmd /bin/httpd --cmd -f"
    )]
    Import {
        /// The tar file of the root filesystem, or `-` for standard input
        file: PathBuf,
        /// Image name
        #[arg(value_parser = image)]
        reference: String,
        /// Entrypoint for the image. Repeat this option to add arguments
        #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
        entrypoint: Vec<String>,
        /// Default command, like CMD in a Dockerfile. Repeat this option for each argument
        #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
        cmd: Vec<String>,
        /// User to run containers as. Use a numeric ID if your pods set `runAsNonRoot` [default:
        /// root]
        #[arg(long, value_name = "USER[:GROUP]")]
        user: Option<String>,
        /// Environment variable, NAME=VALUE (repeatable)
        #[arg(long, value_name = "NAME=VALUE")]
        env: Vec<String>,
        /// Working directory
        #[arg(long, value_name = "DIR")]
        workdir: Option<String>,
    },
    /// Pull an image from its registry. This replaces any image you loaded under the same name
    #[command(
        after_help = "Examples:\n  pontoon image pull nginx\n  pontoon image pull registry.example:5000/web:1\n  pontoon image pull registry.example:5000/web:1 --username me --password-stdin < password"
    )]
    Pull {
        /// Image name
        reference: String,
        /// Registry username
        #[arg(long, value_name = "NAME", requires = "password_stdin")]
        username: Option<String>,
        /// Read the password from standard input
        #[arg(long, requires = "username")]
        password_stdin: bool,
    },
    /// Remove an image. An image that you added with `image load` is removed from all nodes
    #[command(after_help = "Examples:\n  pontoon image rm web:1")]
    Rm {
        /// Image name
        reference: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}
