//! The output of a program that must run on without its client.

use futures::FutureExt;
use tokio::io::{AsyncRead, copy, sink};

/// A program's stdout and stderr. When this is dropped, the rest of the output is read and
/// discarded, because a full pipe would block the program, and a closed one would kill it.
pub(super) struct ProgramOutputs<R: AsyncRead + Unpin + Send + 'static>(pub [Option<R>; 2]);

impl<R: AsyncRead + Unpin + Send + 'static> Drop for ProgramOutputs<R> {
    fn drop(&mut self) {
        for mut output in self.0.iter_mut().filter_map(Option::take) {
            // A read error ends the stream.
            tokio::spawn(async move { drop(copy(&mut output, &mut sink()).await) }.boxed());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_program_can_write_on_when_nobody_wants_its_output() {
        let (mut stdout, stdout_reader) = duplex(16);
        let (mut stderr, stderr_reader) = duplex(16);
        drop(ProgramOutputs([Some(stdout_reader), Some(stderr_reader)]));

        stderr.write_all(&[0; 1000]).await.unwrap();
        stdout.write_all(&[0; 1000]).await.unwrap();
    }
}
