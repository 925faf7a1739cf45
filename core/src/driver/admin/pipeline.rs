//! Runs many reads at once, so that their commands are pipelined on the broker's connection.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::future::poll_fn;
use core::task::Poll;

/// Runs up to `window` futures at a time and returns their values in order. The first error drops the other futures.
pub(super) async fn try_all<T, E, F>(futures: Vec<F>, window: usize) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut values: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    let (mut waiting, mut running) = (futures.into_iter().enumerate(), Vec::new());
    poll_fn(|cx| {
        let mut at = 0;
        // Each iteration finishes a future or moves past one.
        loop {
            running.extend(waiting.by_ref().take(window - running.len()).map(|(index, new)| (index, Box::pin(new))));
            let Some((index, future)) = running.get_mut(at) else { break };
            match future.as_mut().poll(cx)? {
                Poll::Ready(value) => {
                    values[*index] = Some(value);
                    drop(running.swap_remove(at));
                }
                Poll::Pending => at += 1,
            }
        }
        if running.is_empty() { Poll::Ready(Ok::<(), E>(())) } else { Poll::Pending }
    })
    .await?;
    Ok(values.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use core::cell::Cell;
    use core::pin::pin;
    use core::task::{Context, Waker};

    use super::*;

    /// Finishes with `result` after `polls` polls, and counts itself in `running` until then.
    async fn after(mut polls: u32, running: &Cell<usize>, result: Result<u32, u32>) -> Result<u32, u32> {
        running.set(running.get() + 1);
        poll_fn(|_| {
            polls.checked_sub(1).map_or(Poll::Ready(()), |left| {
                polls = left;
                Poll::Pending
            })
        })
        .await;
        running.set(running.get() - 1);
        result
    }

    #[test]
    fn values_keep_their_order_and_the_window_stays_full() {
        let running = Cell::new(0);
        let mut all = pin!(try_all((0..20).map(|n| after(n * 7 % 5, &running, Ok(n))).collect(), 3));
        let mut most = 0;
        let values = loop {
            match all.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(values) => break values,
                Poll::Pending => most = most.max(running.get()),
            }
        };
        assert_eq!((values, most), (Ok((0..20).collect()), 3));
    }

    #[test]
    fn an_error_does_not_wait_for_the_other_futures() {
        let running = Cell::new(0);
        let all = pin!(try_all([after(9, &running, Ok(0)), after(0, &running, Err(1))].into(), 2));
        assert_eq!(all.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(1)));
    }
}
