//! Hedged requests: tries several nodes and returns the first good response.
//!
//! If a node fails, the next one is tried at once. If a node is silent, the next one is tried as
//! well, and the first response counts. Several nodes may get the request, so this is only for
//! reads and for writes with an `Idempotency-Key`.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::error::TransportError;

/// How long a node may be silent before the next one is tried as well. Shorter if the deadline is
/// near.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// The first good response with the URL of its node. If no good response comes before `deadline`,
/// the first response of any kind; without any response, the cause for each node.
pub(crate) async fn first_good_response<T, F>(
    urls: &[String],
    deadline: Instant,
    send: impl Fn(String) -> F,
    is_good: impl Fn(&T) -> bool,
) -> Result<(String, T), Vec<(String, TransportError)>>
where
    F: Future<Output = Result<T, TransportError>>,
{
    let started = Instant::now();
    // The time is split into one share more than there are nodes, so that even the last node is
    // tried well before the deadline.
    let shares = u32::try_from(urls.len())
        .unwrap_or(u32::MAX)
        .saturating_add(1);
    let share = deadline.saturating_duration_since(started) / shares;
    let hedge_delay = HEDGE_DELAY.min(share);
    let mut untried = urls.iter().cloned();
    let mut in_flight = FuturesUnordered::new();
    let mut silent: Vec<String> = Vec::new();
    let mut fallback = None;
    let mut failed = Vec::new();
    loop {
        if let Some(url) = untried.next() {
            silent.push(url.clone());
            let response = send(url.clone());
            in_flight.push(async move { (url, response.await) });
        }
        let next_attempt_at = if untried.len() == 0 {
            deadline
        } else {
            Instant::now() + hedge_delay
        };
        match timeout_at(next_attempt_at.min(deadline), in_flight.next()).await {
            Ok(Some((url, response))) => {
                silent.retain(|other| *other != url);
                match response {
                    Ok(response) if is_good(&response) => return Ok((url, response)),
                    Ok(response) => fallback = fallback.or(Some((url, response))),
                    Err(reason) => failed.push((url, reason)),
                }
            }
            // The nodes are silent so far: the next round tries one more.
            Err(_) if Instant::now() < deadline => {}
            // All nodes have responded or failed, or the deadline has passed.
            Ok(None) | Err(_) => break,
        }
    }
    let reason = format!("no response within {} ms", started.elapsed().as_millis());
    let silence = TransportError::no_response(reason);
    failed.extend(silent.into_iter().map(|url| (url, silence.clone())));
    fallback.ok_or(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(5);

    fn urls(count: u16) -> Vec<String> {
        (0..count)
            .map(|at| format!("http://n:{}", 5000 + at))
            .collect()
    }

    /// Simulates nodes that respond after a delay. Returns the result and the elapsed time.
    async fn simulate(responses: &[(u64, Result<u16, &str>)]) -> (Result<u16, usize>, Duration) {
        let urls = urls(responses.len().try_into().unwrap());
        let started = Instant::now();
        let send = |url: String| {
            let at = urls.iter().position(|other| *other == url).unwrap();
            let (after_ms, response) = responses[at];
            async move {
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                response.map_err(TransportError::not_sent)
            }
        };
        let result =
            first_good_response(&urls, started + DEADLINE, send, |status| *status != 503).await;
        (
            result
                .map(|(_, response)| response)
                .map_err(|reason| reason.len()),
            started.elapsed(),
        )
    }

    const NEVER: u64 = 3_600_000;

    #[tokio::test(start_paused = true)]
    async fn hedges_after_half_a_second_and_accepts_late_response() {
        let ms = Duration::from_millis;
        assert_eq!(
            simulate(&[(NEVER, Ok(1)), (10, Ok(2)), (0, Ok(3))]).await,
            (Ok(2), ms(510))
        );
        assert_eq!(
            simulate(&[(600, Ok(1)), (200, Ok(2))]).await,
            (Ok(1), ms(600))
        );
        assert_eq!(
            simulate(&[(20, Ok(1)), (0, Ok(2))]).await,
            (Ok(1), ms(20)),
            "only one is tried"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn failed_node_triggers_immediate_failover() {
        let gone = Err("connection refused");
        assert_eq!(
            simulate(&[(0, gone), (0, Ok(503)), (0, Ok(3))]).await,
            (Ok(3), Duration::ZERO)
        );
        assert_eq!(
            simulate(&[(0, gone), (0, Ok(503))]).await.0,
            Ok(503),
            "the only response"
        );
        assert_eq!(
            simulate(&[(0, gone), (0, gone)]).await,
            (Err(2), Duration::ZERO)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn gives_up_at_deadline() {
        assert_eq!(
            simulate(&[(NEVER, Ok(1)), (NEVER, Ok(2))]).await,
            (Err(2), DEADLINE)
        );
        assert_eq!(simulate(&[(NEVER, Ok(1))]).await, (Err(1), DEADLINE));
    }
}
