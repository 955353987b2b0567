//! Runs a job only while this member leads.

use tokio::sync::watch;

use crate::member::Leadership;

/// Starts a job whenever this member becomes the leader, and drops the job when that leadership
/// ends. A job that returns is done until the next election. Dropping the future cancels the job.
///
/// The job can be dropped at any `await`, so the next leader must be able to continue from the
/// store.
pub async fn while_leading<F: Future<Output = ()>>(
    mut leadership: watch::Receiver<Leadership>,
    mut job: impl FnMut() -> F,
) {
    while let Ok(term) = leadership.wait_for(|now| now.is_me).await.map(|now| now.term) {
        // In a new term, another member may have led in between.
        let ended =
            async { leadership.wait_for(|now| !now.is_me || now.term != term).await.is_ok() };
        let working = async {
            job().await;
            std::future::pending::<()>().await;
        };

        tokio::select! {
            biased;
            has_store = ended => if !has_store {
                return;
            },
            () = working => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_job_starts_once_in_each_term_and_ends_with_the_leadership() {
        for is_endless in [true, false] {
            let (sender, leadership) = watch::channel(Leadership::default());
            let starts = Rc::new(Cell::new(0));
            let mut leading = Box::pin(while_leading(leadership, || {
                let starts = Rc::clone(&starts);
                async move {
                    starts.set(starts.get() + 1);
                    if is_endless {
                        std::future::pending::<()>().await;
                    }
                }
            }));

            for (is_me, term, expected) in [
                (false, 1, 0),
                (true, 2, 1),
                (true, 2, 1),
                (true, 4, 2),
                (false, 4, 2),
                (true, 4, 3),
            ] {
                sender.send_replace(Leadership { leader: None, is_me, term });
                assert_eq!(leading.as_mut().now_or_never(), None);

                let running = Rc::strong_count(&starts) - 1;
                assert_eq!((starts.get(), running), (expected, usize::from(is_me && is_endless)));
            }

            drop(sender);
            assert_eq!(leading.now_or_never(), Some(()));
        }
    }
}
