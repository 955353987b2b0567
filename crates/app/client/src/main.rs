//! The client's executable, which is installed as `pontoon`.

use std::process::ExitCode;

fn main() -> ExitCode {
    pontoon_client::program::main()
}
