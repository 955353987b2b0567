//! Options of `pontoon image`.

use std::path::PathBuf;

use clap::Subcommand;

use super::values::image;

/// Commands on images.
#[derive(Subcommand)]
pub(crate) enum ImageCommand {
    /// List this node's images
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon image ls")]
    Ls,
    /// Load images from a docker-archive or oci-archive; on a manager, for all nodes
    #[command(after_help = "Examples:\n  docker save web:1 | pontoon image load -")]
    Load {
        /// The archive; `-` reads standard input
        file: PathBuf,
    },
    /// Save images to an archive for `docker load` or `pontoon image load`
    #[command(
        after_help = "Examples:\n  pontoon image save web:1 > web.tar\n  pontoon image save web:1 db:2 --file images.tar"
    )]
    Save {
        /// The images' names
        #[arg(required = true, value_name = "REFERENCE", value_parser = image)]
        references: Vec<String>,
        /// The archive, which must not exist [default: standard output]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Tag an image; on a manager, for all nodes
    #[command(after_help = "Examples:\n  pontoon image tag web:1 web:stable")]
    Tag {
        /// The image's name
        #[arg(value_parser = image)]
        source: String,
        /// The new name, which may replace that of another image
        #[arg(value_parser = image)]
        target: String,
    },
    /// Create an image from a root filesystem; on a manager, for all nodes
    #[command(
        after_help = "Examples:\n  pontoon image import rootfs.tar box:1 --entrypoint /bin/sh\n  pontoon image import rootfs.tar web:1 --user 1000 --cmd /bin/httpd --cmd -f"
    )]
    Import {
        /// The tar file of the root filesystem; `-` reads standard input
        file: PathBuf,
        /// The image's name
        #[arg(value_parser = image)]
        reference: String,
        /// Program or argument of the entrypoint; repeatable
        #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
        entrypoint: Vec<String>,
        /// Word of the default command, which follows the entrypoint; repeatable
        #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
        cmd: Vec<String>,
        /// User that containers run as; `runAsNonRoot` needs a number [default: root]
        #[arg(long, value_name = "USER[:GROUP]")]
        user: Option<String>,
        /// Environment variable, NAME=VALUE; repeatable
        #[arg(long, value_name = "NAME=VALUE")]
        env: Vec<String>,
        /// Working directory
        #[arg(long, value_name = "DIR")]
        workdir: Option<String>,
    },
    /// Pull an image from its registry; on a manager, this replaces a loaded image of that name
    #[command(
        after_help = "Examples:\n  pontoon image pull nginx\n  pontoon image pull registry.example:5000/web:1\n  pontoon image pull registry.example:5000/web:1 --username me --password-stdin < password"
    )]
    Pull {
        /// The image's name
        reference: String,
        /// User name for the registry
        #[arg(long, value_name = "NAME", requires = "password_stdin")]
        username: Option<String>,
        /// Read the password from standard input
        #[arg(long, requires = "username")]
        password_stdin: bool,
    },
    /// Remove an image from this node; on a manager, a loaded image is removed from all nodes
    #[command(after_help = "Examples:\n  pontoon image rm web:1")]
    Rm {
        /// The image's name
        reference: String,
    },
}
