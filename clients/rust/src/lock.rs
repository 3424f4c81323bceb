//! A distributed lock.
//!
//! `POST /v1/locks/{name}` queues for the lock, and the client's lease holds it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::{Client, Method, is_explicit_node_list, lock};
use crate::error::{Error, RequestKind, is_denied};
use crate::lease::{self, Lease};
use crate::request::{Request, format_millis};
use bitacora_api_types::{ErrorCode, Item};

/// How long a lock stays held without keep-alives, unless [`Lock::ttl`] is called.
const DEFAULT_TTL: Duration = Duration::from_secs(10);
/// Pause after a request that failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The shortest timeout of a request for the lock, so that a free lock is acquired even if the
/// deadline has passed.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// The longest interval between keep-alives, so that a revoked lock is noticed soon.
const KEEP_ALIVE_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// Why a lock may be lost, if nothing else is known.
const UNCONFIRMED_REASON: &str = "no node has confirmed it in time";

/// A lock, or a position in its queue. Created by [`Client::lock`] and used with [`Lock::run`].
pub struct Lock {
    client: Client,
    path: String,
    ttl: Duration,
    wait: Option<Duration>,
    slots: u32,
    owner: String,
    /// The id of the newest lease.
    lease: Option<String>,
    /// The lease is guaranteed to be valid until then.
    valid_until: Mutex<Instant>,
}

impl Lock {
    pub(crate) fn new(client: Client, path: String) -> Self {
        Self {
            client,
            path,
            ttl: DEFAULT_TTL,
            wait: None,
            slots: 1,
            owner: format!("pid {}", std::process::id()),
            lease: None,
            valid_until: Mutex::new(Instant::now()),
        }
    }

    /// Sets how long the lock stays held without keep-alives: at least 2 seconds, 10 by default.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Gives up if others still have the lock after this time. By default, waits for ever.
    #[must_use]
    pub fn wait(self, wait: Duration) -> Self {
        Self {
            wait: Some(wait),
            ..self
        }
    }

    /// How many clients may have the lock at the same time. All clients must use the same number.
    #[must_use]
    pub fn slots(self, slots: u32) -> Self {
        Self { slots, ..self }
    }

    /// Sets the owner label that other clients see.
    #[must_use]
    pub fn owner(self, owner: impl Into<String>) -> Self {
        Self {
            owner: owner.into(),
            ..self
        }
    }

    /// Acquires the lock, runs `work`, and releases the lock. `work` receives a fencing token that
    /// grows with each owner: other systems can refuse a smaller one than they have seen.
    ///
    /// If the lock is lost, the work is dropped at its next `.await`. If this call is cancelled,
    /// the lock expires after its `ttl`.
    ///
    /// # Errors
    /// Returns [`Error::LockLost`] if the lock is lost, also if the work has finished by then.
    /// Otherwise it fails like [`Lock::acquire`].
    pub async fn run<T>(mut self, work: impl AsyncFnOnce(u64) -> T) -> Result<T, Error> {
        let result = match self.acquire().await {
            // The work may be dropped: the error says that it did not end.
            Ok(token) => tokio::select! {
                output = work(token) => Ok(output),
                reason = self.keep_alive_until_lost() => Err(Error::LockLost(reason)),
            },
            Err(error) => Err(error),
        };
        // Work without an `.await` blocks the keep-alives, so only the release may notice a loss.
        let released = self.release().await;
        let output = result?;
        released?;
        Ok(output)
    }

    /// Acquires the lock and returns its fencing token. From then on, and also if
    /// this call is cancelled, call [`Lock::keep_alive_until_lost`] and [`Lock::release`].
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with the code `lock_held` if others hold the lock for longer than
    /// [`Lock::wait`] allows. Fails like [`Client::send`] if the first lease is not granted. After
    /// that, transient errors are retried as long as the wait lasts.
    pub async fn acquire(&mut self) -> Result<u64, Error> {
        if !is_explicit_node_list(self.client.urls()) {
            self.client.discover_members().await;
        }
        // There is no deadline without a limit, or with one as large as `Duration::MAX`.
        let deadline = self.wait.and_then(|wait| Instant::now().checked_add(wait));
        let mut has_warned = false;
        loop {
            if let Err(error) = self.grant_lease().await {
                let is_first_lease = self.lease.is_none();
                if is_first_lease {
                    return Err(error);
                }
                self.back_off(error, deadline, &mut has_warned).await?;
                continue;
            }
            // Cancel-safe: when a lease expires, its key leaves the queue.
            tokio::select! {
                token = self.wait_in_queue(deadline) => {
                    // Without a token, the lease has expired, and the loop queues with a new one.
                    if let Some(token) = token? {
                        return Ok(token);
                    }
                }
                // The lease may have expired, and its place in the queue with it. Queue again.
                _ = self.keep_alive_until_lost() => {}
            }
        }
    }

    /// Obtains a new lease to queue with.
    async fn grant_lease(&mut self) -> Result<(), Error> {
        let sent_at = Instant::now();
        let granted = self
            .client
            .send(&lease::grant(&format_millis(self.ttl)))
            .await?;
        self.lease = Some(granted.json::<Lease>()?.id);
        self.valid_until = Mutex::new(self.safe_expiry(sent_at));
        Ok(())
    }

    /// Until when a lease is valid, if its grant or keep-alive was sent at `sent_at`. A tenth of
    /// the TTL is kept as a safety margin.
    fn safe_expiry(&self, sent_at: Instant) -> Instant {
        sent_at + self.ttl * 9 / 10
    }

    /// Waits for the lock and returns the fencing token; `None` if the client is no longer queued.
    async fn wait_in_queue(&self, deadline: Option<Instant>) -> Result<Option<u64>, Error> {
        let timeout = self.client.timeout;
        // Transient errors are retried for at least one `timeout`, even past `deadline`. Otherwise
        // a short wait would end before a busy cluster has said whether the lock is free.
        let retry_deadline = deadline.map(|deadline| deadline.max(Instant::now() + timeout));
        let mut has_warned = false;
        loop {
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            let wait = left.map_or(timeout, |left| left.max(WAIT_MIN));
            // The request joins the queue, but is idempotent for the same lease. So it is marked as
            // a read, whose errors do not report an unknown outcome.
            let request = Request::new(Method::POST, &self.path)
                .query("lease", self.lease.as_ref())
                .query("slots", Some(self.slots))
                .timeout(wait.min(timeout))
                .body(self.owner.clone())
                .with_kind(RequestKind::Read);
            match self.client.send(&request).await {
                Ok(response) => {
                    let item: Item = response.json()?;
                    return Ok(Some(item.create_index.unwrap_or_default()));
                }
                // Others still hold the lock. The next request continues the wait.
                Err(Error::Refused { problem, .. })
                    if problem.code == ErrorCode::LockHeld
                        && deadline.is_none_or(|deadline| Instant::now() < deadline) => {}
                // The lease has expired, for example because this machine was suspended.
                Err(Error::Refused { problem, .. }) if problem.code == ErrorCode::LeaseNotFound => {
                    return Ok(None);
                }
                Err(error) => {
                    self.back_off(error, retry_deadline, &mut has_warned)
                        .await?;
                }
            }
        }
    }

    /// Sends keep-alives until the lock may have been lost, and returns the reason.
    pub async fn keep_alive_until_lost(&self) -> String {
        let Some(lease) = &self.lease else {
            return "it was not taken".to_owned();
        };
        // With a timeout well below the TTL, there is time to retry if a node hangs.
        let client = self
            .client
            .with_timeout(self.client.timeout.min(self.ttl / 4));
        let mut reason = UNCONFIRMED_REASON.to_owned();
        loop {
            let sent_at = Instant::now();
            let valid_until = *lock(&self.valid_until);
            if sent_at >= valid_until {
                return reason;
            }
            let request = lease::keep_alive(lease);
            let pause = match timeout_at(valid_until, client.send(&request)).await {
                Ok(Ok(_)) => {
                    *lock(&self.valid_until) = self.safe_expiry(sent_at);
                    (self.ttl / 3).min(KEEP_ALIVE_INTERVAL_MAX)
                }
                Ok(Err(Error::Refused { problem, .. }))
                    if problem.status == 404 || is_denied(problem.status) =>
                {
                    return problem.detail;
                }
                Ok(Err(error)) => {
                    reason = error.to_string();
                    RETRY_DELAY
                }
                Err(_elapsed) => return reason,
            };
            let valid_until = *lock(&self.valid_until);
            sleep_until((Instant::now() + pause).min(valid_until)).await;
        }
    }

    /// Releases the lock or leaves the queue. If no node responds, the lease expires by itself.
    ///
    /// # Errors
    /// Returns [`Error::LockLost`] if the lease may have expired before this call.
    pub async fn release(self) -> Result<(), Error> {
        let Some(lease) = &self.lease else {
            return Ok(());
        };
        let valid_until = *lock(&self.valid_until);
        let was_valid = Instant::now() < valid_until;
        match self.client.send(&lease::revoke(lease)).await {
            // The lease has expired too early, for example because this machine was suspended.
            // After `valid_until`, it may have expired while this request was in flight.
            Err(Error::Refused { problem, .. })
                if problem.code == ErrorCode::LeaseNotFound && Instant::now() < valid_until =>
            {
                Err(Error::LockLost(problem.detail))
            }
            Err(_) if !was_valid => Err(Error::LockLost(UNCONFIRMED_REASON.to_owned())),
            // The lock was held until this call. A lease that was not revoked expires by itself.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Sleeps before a retry, and warns of the first failure only. Returns the error instead if it
    /// is not transient or `deadline` has passed.
    async fn back_off(
        &self,
        error: Error,
        deadline: Option<Instant>,
        has_warned: &mut bool,
    ) -> Result<(), Error> {
        if !error.is_transient() || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(error);
        }
        if !*has_warned {
            *has_warned = true;
            (self.client.on_warning)(&format!("-- {error}; trying again"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::StatusCode;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn work_that_outlives_its_lock_fails() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let deploy = Client::new([url], Duration::from_secs(5))
            .unwrap()
            .lock("deploy")
            .unwrap();
        // The lease has expired when the client gives it back.
        let response = |method: Method| async move {
            let (status, kind, text) = if method == Method::DELETE {
                (
                    StatusCode::NOT_FOUND,
                    "application/problem+json",
                    r#"{"code":"lease_not_found"}"#,
                )
            } else {
                (
                    StatusCode::OK,
                    "application/json",
                    r#"{"lease":"1","create_index":7}"#,
                )
            };
            (
                status,
                [("content-type", kind), ("bitacora-node", "node1")],
                text,
            )
        };
        let node = axum::serve(listener, Router::new().fallback(response));
        let done = tokio::select! {
            done = deploy.run(async |token| token) => done,
            _ = async { node.await } => panic!("the node ended"),
        };
        assert!(matches!(done, Err(Error::LockLost(_))), "{done:?}");
    }

    #[tokio::test]
    async fn wait_accepts_duration_max() {
        // The port was bound and released, so nothing listens on it during the test.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let url = format!("http://127.0.0.1:{port}");
        let deploy = Client::new([url], Duration::from_secs(5))
            .unwrap()
            .lock("deploy")
            .unwrap();
        let done = deploy.wait(Duration::MAX).run(async |_| ()).await;
        assert!(matches!(done, Err(Error::Unreachable { .. })), "{done:?}");
    }
}
