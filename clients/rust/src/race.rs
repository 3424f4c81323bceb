//! Hedged requests: tries several nodes and returns the first good response.
//!
//! If a node fails, the next one is tried at once. If a node is silent, the next one is tried as
//! well, and the first response counts. Several nodes may get the request, so this is only for
//! reads and for writes with an `Idempotency-Key`.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::error::NoReply;

/// How long a node may be silent before the next one is tried as well. Shorter if the deadline is
/// near.
const PATIENCE: Duration = Duration::from_millis(500);

/// The first good response with the URL of its node. If no good response comes before `until`, the
/// first response of any kind; without any response, the cause for each node.
pub(crate) async fn first<T, F>(
    urls: &[String],
    until: Instant,
    ask: impl Fn(String) -> F,
    is_good: impl Fn(&T) -> bool,
) -> Result<(String, T), Vec<(String, NoReply)>>
where
    F: Future<Output = Result<T, NoReply>>,
{
    let began = Instant::now();
    let shares = u32::try_from(urls.len()).unwrap_or(u32::MAX).saturating_add(1);
    let share = until.saturating_duration_since(began) / shares;
    let patience = PATIENCE.min(share);
    let (mut waiting, mut asked) = (urls.iter().cloned(), FuturesUnordered::new());
    let mut silent: Vec<String> = Vec::new();
    let (mut poor, mut failed) = (None, Vec::new());
    loop {
        if let Some(url) = waiting.next() {
            silent.push(url.clone());
            let answer = ask(url.clone());
            asked.push(async move { (url, answer.await) });
        }
        let next_is_due = if waiting.len() == 0 { until } else { Instant::now() + patience };
        match timeout_at(next_is_due.min(until), asked.next()).await {
            Ok(Some((url, answer))) => {
                silent.retain(|other| *other != url);
                match answer {
                    Ok(answer) if is_good(&answer) => return Ok((url, answer)),
                    Ok(answer) => poor = poor.or(Some((url, answer))),
                    Err(why) => failed.push((url, why)),
                }
            }
            Err(_) if Instant::now() < until => {}
            // All nodes have responded or failed, or the deadline has passed.
            Ok(None) | Err(_) => break,
        }
    }
    let why = format!("no response within {} ms", began.elapsed().as_millis());
    let silence = NoReply { sent: true, why };
    failed.extend(silent.into_iter().map(|url| (url, silence.clone())));
    poor.ok_or(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(5);

    fn urls(count: u16) -> Vec<String> {
        (0..count).map(|at| format!("http://n:{}", 5000 + at)).collect()
    }

    /// Simulates nodes that respond after a delay. Returns the result and the elapsed time.
    async fn play(answers: &[(u64, Result<u16, &str>)]) -> (Result<u16, usize>, Duration) {
        let urls = urls(answers.len().try_into().unwrap());
        let began = Instant::now();
        let ask = |url: String| {
            let at = urls.iter().position(|other| *other == url).unwrap();
            let (after_ms, answer) = answers[at];
            async move {
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                answer.map_err(|why| NoReply { sent: false, why: why.to_owned() })
            }
        };
        let first = first(&urls, began + DEADLINE, ask, |status| *status != 503).await;
        (first.map(|(_, answer)| answer).map_err(|why| why.len()), began.elapsed())
    }

    const NEVER: u64 = 3_600_000;

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_costs_half_a_second_and_its_late_answer_still_counts() {
        let ms = Duration::from_millis;
        assert_eq!(play(&[(NEVER, Ok(1)), (10, Ok(2)), (0, Ok(3))]).await, (Ok(2), ms(510)));
        assert_eq!(play(&[(600, Ok(1)), (200, Ok(2))]).await, (Ok(1), ms(600)));
        assert_eq!(play(&[(20, Ok(1)), (0, Ok(2))]).await, (Ok(1), ms(20)), "only one is tried");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_fails_or_cannot_serve_is_followed_by_the_next_at_once() {
        let gone = Err("connection refused");
        assert_eq!(play(&[(0, gone), (0, Ok(503)), (0, Ok(3))]).await, (Ok(3), Duration::ZERO));
        assert_eq!(play(&[(0, gone), (0, Ok(503))]).await.0, Ok(503), "the only response");
        assert_eq!(play(&[(0, gone), (0, gone)]).await, (Err(2), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_beyond_the_deadline() {
        assert_eq!(play(&[(NEVER, Ok(1)), (NEVER, Ok(2))]).await, (Err(2), DEADLINE));
        assert_eq!(play(&[(NEVER, Ok(1))]).await, (Err(1), DEADLINE));
    }
}
