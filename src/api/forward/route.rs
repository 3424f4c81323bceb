//! Runs a request that needs the leader: on this node, or by sending it to the leader.
//!
//! A request waits for a leader until its deadline. It is sent again only if that is safe: it is
//! idempotent, no node has received it, or the node that received it reports that nothing happened.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Uri, header};
use bitacora_admission::Budget;
use bitacora_api_types::settles_write;
use bitacora_peer::PeerError;
use bitacora_state::BYTES_PER_COST_UNIT;
use bitacora_telemetry::metrics::OkOrError;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::common::error::{ApiError, SendError};
use crate::store::{
    ErrorCode, Leadership, Member, Route, StoreError, UNKNOWN_OUTCOME_ADVICE, WriteOutcome,
};

/// Pause before a retry when the leader could not be reached. It doubles each time, up to the
/// maximum: many clients may be waiting.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(320);
/// Pause before a request is routed again because leadership has changed.
const REROUTE_DELAY: Duration = Duration::from_millis(2);
/// The work of sending a request, besides its body.
const FORWARD_COST: u64 = 4;

/// Errors of a node that does not lead.
const NOT_LEADER_CODES: &[ErrorCode] = &[
    ErrorCode::NoLeader,
    ErrorCode::NotLeader,
    ErrorCode::NotReady,
    ErrorCode::ShuttingDown,
    ErrorCode::WrongNode,
];

/// Whether a request may be sent again after its response was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// No. The text tells the client what to do.
    Never(&'static str),
    /// Yes: it changes nothing, or the same each time.
    Idempotent,
    /// Yes, and only a definitive response says what became of the first attempt.
    IdempotentWrite,
}

/// How a request may reach the leader.
pub(crate) struct Routing<'a> {
    pub deadline: Instant,
    pub budget: &'a Budget,
    /// With `forward=false`: the target of the request, for a redirect.
    pub redirect: Option<&'a Uri>,
    /// Another node has sent it, so it is not sent on.
    pub is_forwarded: bool,
    pub retry: Retry,
    /// The length of its body.
    pub bytes: usize,
}

impl<'a> Routing<'a> {
    /// For a client's write without an id.
    pub(crate) const fn new(deadline: Instant, budget: &'a Budget, bytes: usize) -> Self {
        let retry = Retry::Never(UNKNOWN_OUTCOME_ADVICE);
        Self {
            deadline,
            budget,
            redirect: None,
            is_forwarded: false,
            retry,
            bytes,
        }
    }

    const fn may_retry(&self) -> bool {
        !matches!(self.retry, Retry::Never(_))
    }
}

/// Whether a node has refused a request because it does not lead.
pub(crate) fn is_not_leader(code: ErrorCode) -> bool {
    NOT_LEADER_CODES.contains(&code)
}

/// Calls `serve` if this node leads, otherwise `send` with the leader. If leadership changes before
/// anything has happened, the request is routed again.
///
/// # Errors
/// Those of `serve` and `send`, except those after which the request is routed again. Also if no
/// leader serves the request by the deadline, the tenant has too much work in flight, the response
/// is lost and a retry is not safe, or this node does not lead and must not forward. If an earlier
/// attempt may have been applied, an error that is not definitive has the outcome `unknown`.
pub(crate) async fn run_on_leader<T, L, R>(
    app: &App,
    routing: &Routing<'_>,
    serve: impl Fn() -> L,
    send: impl Fn(Arc<Member>) -> R,
) -> Result<T, ApiError>
where
    L: Future<Output = Result<T, StoreError>>,
    R: Future<Output = Result<T, SendError>>,
{
    let mut attempts = Attempts {
        app,
        routing,
        backoff: RETRY_DELAY,
        may_be_applied: false,
    };
    let result = loop {
        if !matches!(app.store.try_route(), Some(Route::Local)) {
            // Boxed: keeps this future, which a leader does not need, out of every request.
            match Box::pin(attempts.send_unless_leader(&send)).await {
                Ok(Some(response)) => break Ok(response),
                Err(error) => break Err(error),
                Ok(None) => {}
            }
        }
        let is_in_time = || Instant::now() + RETRY_DELAY < routing.deadline;
        match serve().await {
            Err(StoreError::NotLeader) if is_in_time() => tokio::time::sleep(REROUTE_DELAY).await,
            Err(StoreError::NoQuorum) if is_in_time() => tokio::time::sleep(RETRY_DELAY).await,
            result => break result.map_err(ApiError::from),
        }
    };
    result.map_err(|error| attempts.correct_outcome(error))
}

/// For `forward=false`: redirects a request unless this node leads.
///
/// # Errors
/// `not_leader` with the location of the leader, or `no_leader` or `no_quorum` at the deadline.
pub(crate) async fn require_leader(
    app: &App,
    uri: &Uri,
    deadline: Instant,
) -> Result<(), ApiError> {
    loop {
        let leadership = app.store.leadership();
        let Route::Forward(leader) = app.store.route(deadline).await? else {
            return Ok(());
        };
        // A successor that is not elected yet would redirect the client back to this node.
        let is_elected = app.store.status().leader == Some(leader.node);
        if is_elected
            || !app
                .store
                .wait_for_leader_change(&leadership, deadline)
                .await
        {
            return Err(redirect_error(app, &leader, uri));
        }
    }
}

/// The attempts to send one request.
struct Attempts<'a> {
    app: &'a App,
    routing: &'a Routing<'a>,
    backoff: Duration,
    /// A leader may apply the write, although its response was lost.
    may_be_applied: bool,
}

impl Attempts<'_> {
    /// Waits for a leader, and sends the request until one serves it. `None` if this node leads.
    async fn send_unless_leader<T, R>(
        &mut self,
        send: &impl Fn(Arc<Member>) -> R,
    ) -> Result<Option<T>, ApiError>
    where
        R: Future<Output = Result<T, SendError>>,
    {
        let app = self.app;
        let routing = self.routing;
        while let Route::Forward(leader) = app.store.route(routing.deadline).await? {
            // The client wants a redirect instead of forwarding. `require_leader` returns it as an
            // error, and succeeds only if this node leads by now.
            if let Some(uri) = routing.redirect {
                require_leader(app, uri, routing.deadline).await?;
                return Ok(None);
            }
            if routing.is_forwarded {
                // The sender has outdated information. Nothing happened, so it may route again.
                return Err(StoreError::NoLeader.into());
            }
            let leadership = app.store.leadership();
            let Some(sent) = self.send_once(&leadership, send(leader.clone())).await? else {
                continue;
            };
            self.count_attempt(&sent);
            match sent {
                Ok(response) => return Ok(Some(response)),
                Err(error) => self.record_failure(&leader, error)?,
            }
            self.back_off(&leadership).await?;
        }
        Ok(None)
    }

    /// Counts an attempt as successful if a leader has served the request, even with an error.
    fn count_attempt<T>(&self, sent: &Result<T, SendError>) {
        let is_served = match sent {
            Ok(_) => true,
            Err(SendError::Api(error)) => !is_not_leader(error.code()),
            Err(SendError::Peer(_)) => false,
        };
        let result = if is_served {
            OkOrError::Ok
        } else {
            OkOrError::Error
        };
        self.app.metrics.api.forwarded.increment(result);
    }

    /// Records whether a failed attempt may have been applied. Returns `Ok` if the request may be
    /// sent again, and otherwise the error for the client.
    fn record_failure(&mut self, leader: &Member, error: SendError) -> Result<(), ApiError> {
        let retry = self.routing.retry;
        match error {
            SendError::Api(error) if is_not_leader(error.code()) => {
                self.may_be_applied |= error.write_outcome() == Some(WriteOutcome::Unknown);
                Ok(())
            }
            SendError::Api(error) => Err(error),
            SendError::Peer(PeerError::Unreachable(_)) => Ok(()),
            SendError::Peer(PeerError::Broken(_)) if self.routing.may_retry() => {
                self.may_be_applied |= retry == Retry::IdempotentWrite;
                Ok(())
            }
            SendError::Peer(error) => Err(lost_response_error(retry, leader, &error)),
        }
    }

    /// Makes the outcome `unknown` if an earlier attempt may have been applied, and the error of
    /// the last one does not say what became of it.
    fn correct_outcome(&self, error: ApiError) -> ApiError {
        let is_decided = settles_write(error.code().status(), error.write_outcome());
        if self.may_be_applied && !is_decided {
            error.with_outcome(WriteOutcome::Unknown)
        } else {
            error
        }
    }

    /// Waits until the tenant may have the request in flight, and then awaits `sending`. `None` if
    /// leadership has changed and the request may go to the next leader, because a former leader
    /// that hangs must not delay it.
    async fn send_once<T>(
        &mut self,
        leadership: &Leadership,
        sending: impl Future<Output = T>,
    ) -> Result<Option<T>, ApiError> {
        let store = &self.app.store;
        let routing = self.routing;
        let now = Instant::now();
        // Waits for the permit for at most half of the remaining time: a write that is sent at the
        // last moment would only end with an unknown outcome.
        let permit_deadline = now + routing.deadline.saturating_duration_since(now) / 2;
        let cost = FORWARD_COST + routing.bytes as u64 / BYTES_PER_COST_UNIT;
        // Both branches are cancel-safe: a dropped `acquire_work` takes no permit.
        let permit = tokio::select! {
            biased;
            permit = routing.budget.acquire_work(cost, permit_deadline) => permit?,
            true = store.wait_for_leader_change(leadership, permit_deadline) => return Ok(None),
        };
        // A change of leader frees the permits of the requests to the former leader, so it may be
        // the reason why this request got one. It must then go to the next leader instead.
        if store.leadership() != *leadership {
            return Ok(None);
        }

        let mut sending = pin!(sending);
        let moved = store.wait_for_leader_change(leadership, routing.deadline);
        match unless_leader_changes(sending.as_mut(), moved).await {
            None if routing.may_retry() => {
                self.may_be_applied |= routing.retry == Retry::IdempotentWrite;
                Ok(None)
            }
            None => {
                // The request must not be sent again, so only this response can tell its outcome.
                drop(permit);
                Ok(Some(sending.await))
            }
            sent => Ok(sent),
        }
    }

    /// Waits a moment, or until leadership changes. An error if no time is left for another try.
    async fn back_off(&mut self, leadership: &Leadership) -> Result<(), StoreError> {
        let deadline = self.routing.deadline;
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(StoreError::NoLeader);
        }
        let until = (Instant::now() + self.backoff).min(deadline - RETRY_DELAY);
        self.app
            .store
            .wait_for_leader_change(leadership, until)
            .await;
        self.backoff = self.backoff.saturating_mul(2).min(RETRY_DELAY_MAX);
        Ok(())
    }
}

/// Returns the result of `sending`; `None` if leadership changes first.
///
/// If the time of `moved` runs out, `sending` is still awaited and ends by its own timeout. This
/// timeout needs a runtime that polls its timers. After this node was suspended, a caller that
/// tried again at once would loop without ever letting the runtime do that.
async fn unless_leader_changes<T>(
    sending: impl Future<Output = T>,
    moved: impl Future<Output = bool>,
) -> Option<T> {
    let mut sending = pin!(sending);
    // Cancel-safe: `sending` is awaited below, unless its result is no longer needed.
    tokio::select! {
        biased;
        sent = sending.as_mut() => return Some(sent),
        is_moved = moved => if is_moved { return None },
    }
    Some(sending.await)
}

fn redirect_error(app: &App, leader: &Member, uri: &Uri) -> ApiError {
    let leader = app.auth.client_url(&leader.client_url);
    let location = format!(
        "{leader}{}",
        uri.path_and_query().map_or("/", |path| path.as_str())
    );
    let detail = format!("this node does not lead; send the request to the leader at {leader}");
    ApiError::new(ErrorCode::NotLeader, detail).with_header(header::LOCATION, &location)
}

/// The request was sent, but its response was lost.
fn lost_response_error(retry: Retry, leader: &Member, error: &PeerError) -> ApiError {
    let next = match retry {
        Retry::Never(advice) => advice,
        Retry::Idempotent | Retry::IdempotentWrite => "It is safe to send the request again",
    };
    let detail = format!(
        "the request was sent to the leader at {}, but the response was lost: {error}. {next}",
        leader.url.authority()
    );
    let error = ApiError::new(ErrorCode::Timeout, detail);
    if retry == Retry::Idempotent {
        error
    } else {
        error.with_outcome(WriteOutcome::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timed_out_read_is_not_retried() {
        let late = async {
            tokio::task::yield_now().await;
            "timed out"
        };
        assert_eq!(
            unless_leader_changes(late, async { false }).await,
            Some("timed out")
        );
        assert_eq!(
            unless_leader_changes(std::future::pending::<()>(), async { true }).await,
            None
        );
        assert_eq!(
            unless_leader_changes(async { 7 }, async { true }).await,
            Some(7)
        );
    }
}
