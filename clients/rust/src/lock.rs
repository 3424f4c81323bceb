//! A distributed lock.
//!
//! `POST /v1/locks/{name}` queues for the lock, and the client's lease holds it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::answers::Item;
use crate::client::{Client, Method, are_chosen, lock};
use crate::error::{Asked, Error, is_denied};
use crate::lease::{self, Lease};
use crate::request::{Request, milliseconds};

/// How long a lock stays held without keep-alives, unless [`Lock::ttl`] is called.
const TTL: Duration = Duration::from_secs(10);
/// Pause after a request that failed.
const RETRY: Duration = Duration::from_millis(200);
/// A free lock can be taken within this time.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// The longest interval between keep-alives, so that a revoked lock is noticed soon.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(3);
/// Why a lock may be lost, if nothing else is known.
const SILENCE: &str = "no node has confirmed it in time";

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
    sure_until: Mutex<Instant>,
}

impl Lock {
    pub(crate) fn new(client: Client, path: String) -> Self {
        Self {
            client,
            path,
            ttl: TTL,
            wait: None,
            slots: 1,
            owner: format!("pid {}", std::process::id()),
            lease: None,
            sure_until: Mutex::new(Instant::now()),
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
        Self { wait: Some(wait), ..self }
    }

    /// How many clients may have the lock at the same time. All clients must use the same number.
    #[must_use]
    pub fn slots(self, slots: u32) -> Self {
        Self { slots, ..self }
    }

    /// Sets the owner label that other clients see.
    #[must_use]
    pub fn owner(self, owner: impl Into<String>) -> Self {
        Self { owner: owner.into(), ..self }
    }

    /// Acquires the lock, runs `work`, and releases the lock. `work` receives a fencing token that
    /// grows with each owner: other systems can refuse a smaller one than they have seen.
    ///
    /// If the lock is lost, the work is dropped at its next `.await`. The error is
    /// [`Error::LockLost`], also if the work has finished by then. If others have the lock for too
    /// long, the error is [`Error::Refused`] with the code `lock_taken`. If this call is cancelled,
    /// the lock expires after its `ttl`.
    pub async fn run<T>(mut self, work: impl AsyncFnOnce(u64) -> T) -> Result<T, Error> {
        let done = match self.take().await {
            // The work may be dropped: the error says that it did not end.
            Ok(token) => tokio::select! {
                done = work(token) => Ok(done),
                why = self.lost() => Err(Error::LockLost(why)),
            },
            Err(error) => Err(error),
        };
        // Work without an `.await` holds up the keep-alives.
        let kept = self.release().await;
        done.and_then(|done| kept.map(|()| done))
    }

    /// Acquires the lock and returns its fencing token. From then on, and also if
    /// this call is cancelled, call [`Lock::lost`] and [`Lock::release`].
    pub async fn take(&mut self) -> Result<u64, Error> {
        if !are_chosen(self.client.urls()) {
            self.client.add_members().await;
        }
        // `None`: for ever. `Duration::MAX` means that too.
        let until = self.wait.and_then(|wait| Instant::now().checked_add(wait));
        let mut is_told = false;
        loop {
            if let Err(error) = self.join_line().await {
                if self.lease.is_none() {
                    return Err(error);
                }
                self.again_after(error, until, &mut is_told).await?;
                continue;
            }
            // Cancel-safe: when a lease expires, its key leaves the queue.
            tokio::select! {
                token = self.wait_in_line(until) => {
                    if let Some(token) = token? {
                        return Ok(token);
                    }
                }
                // The cluster was unreachable for a while. Queue again.
                _ = self.lost() => {}
            }
        }
    }

    /// Obtains a new lease to queue with.
    async fn join_line(&mut self) -> Result<(), Error> {
        let asked = Instant::now();
        let granted = self.client.send(&lease::grant(&milliseconds(self.ttl))).await?;
        self.lease = Some(granted.json::<Lease>()?.id);
        self.sure_until = Mutex::new(asked + self.ttl * 9 / 10);
        Ok(())
    }

    /// Waits for the lock and returns the fencing token; `None` if the client is no longer queued.
    async fn wait_in_line(&self, until: Option<Instant>) -> Result<Option<u64>, Error> {
        let timeout = self.client.timeout;
        // A busy cluster gets more time to say whether others have the lock.
        let patience = until.map(|until| until.max(Instant::now() + timeout));
        let mut is_told = false;
        loop {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            let wait = left.map_or(timeout, |left| left.max(WAIT_MIN));
            // The request is idempotent for the same lease.
            let ask = Request::new(Method::POST, &self.path)
                .query("lease", self.lease.as_ref())
                .query("slots", Some(self.slots))
                .timeout(wait.min(timeout))
                .body(self.owner.clone())
                .asks(Asked::Read);
            match self.client.send(&ask).await {
                Ok(answer) => {
                    return Ok(Some(answer.json::<Item>()?.create_index.unwrap_or_default()));
                }
                Err(Error::Refused { problem, .. })
                    if problem.code == "lock_taken"
                        && until.is_none_or(|until| Instant::now() < until) => {}
                // The lease has expired, for example because this machine was suspended.
                Err(Error::Refused { problem, .. }) if problem.code == "lease_not_found" => {
                    return Ok(None);
                }
                Err(error) => self.again_after(error, patience, &mut is_told).await?,
            }
        }
    }

    /// Sends keep-alives until the lock may have been lost, and returns the reason.
    pub async fn lost(&self) -> String {
        let Some(lease) = &self.lease else { return "it was not taken".to_owned() };
        // A node that hangs must leave time to ask others.
        let client = self.client.with_timeout(self.client.timeout.min(self.ttl / 4));
        let mut why = SILENCE.to_owned();
        loop {
            let (asked, sure_until) = (Instant::now(), *lock(&self.sure_until));
            if asked >= sure_until {
                return why;
            }
            let pause = match timeout_at(sure_until, client.send(&lease::keep(lease))).await {
                Ok(Ok(_)) => {
                    *lock(&self.sure_until) = asked + self.ttl * 9 / 10;
                    (self.ttl / 3).min(KEEP_ALIVE_EVERY)
                }
                Ok(Err(Error::Refused { problem, .. }))
                    if problem.status == 404 || is_denied(problem.status) =>
                {
                    return problem.detail;
                }
                Ok(Err(error)) => {
                    why = error.to_string();
                    RETRY
                }
                Err(_) => return why,
            };
            let sure_until = *lock(&self.sure_until);
            sleep_until((Instant::now() + pause).min(sure_until)).await;
        }
    }

    /// Releases the lock or leaves the queue. If no node responds, the lease expires by itself.
    /// [`Error::LockLost`] means that the lease may have expired earlier.
    pub async fn release(self) -> Result<(), Error> {
        let Some(lease) = &self.lease else { return Ok(()) };
        let sure_until = *lock(&self.sure_until);
        let was_sure = Instant::now() < sure_until;
        match self.client.send(&lease::revoke(lease)).await {
            // The lease has expired too early, for example because this machine was suspended. After
            // `sure_until`, it may have expired while this request was in flight.
            Err(Error::Refused { problem, .. })
                if problem.code == "lease_not_found" && Instant::now() < sure_until =>
            {
                Err(Error::LockLost(problem.detail))
            }
            Err(_) if !was_sure => Err(Error::LockLost(SILENCE.to_owned())),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Sleeps before a retry if the error is transient. Reports only the first failure.
    async fn again_after(
        &self,
        error: Error,
        until: Option<Instant>,
        is_told: &mut bool,
    ) -> Result<(), Error> {
        if !error.may_pass() || until.is_some_and(|until| Instant::now() >= until) {
            return Err(error);
        }
        if !std::mem::replace(is_told, true) {
            (self.client.notes)(&format!("-- {error}; trying again"));
        }
        tokio::time::sleep(RETRY).await;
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
    async fn work_that_ends_after_its_lock_is_no_success() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let deploy = Client::new([url], Duration::from_secs(5)).unwrap().lock("deploy").unwrap();
        // The lease has expired when the client gives it back.
        let answer = |method: Method| async move {
            let (status, kind, text) = if method == Method::DELETE {
                (StatusCode::NOT_FOUND, "application/problem+json", r#"{"code":"lease_not_found"}"#)
            } else {
                (StatusCode::OK, "application/json", r#"{"lease":"1","create_index":7}"#)
            };
            (status, [("content-type", kind), ("bitacora-node", "node1")], text)
        };
        let node = axum::serve(listener, Router::new().fallback(answer));
        let done = tokio::select! {
            done = deploy.run(async |token| token) => done,
            _ = async { node.await } => panic!("the node ended"),
        };
        assert!(matches!(done, Err(Error::LockLost(_))), "{done:?}");
    }

    #[tokio::test]
    async fn a_lock_may_be_waited_for_as_long_as_a_duration_can_say() {
        // The port was bound and released, so nothing listens on it during the test.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let url = format!("http://127.0.0.1:{port}");
        let deploy = Client::new([url], Duration::from_secs(5)).unwrap().lock("deploy").unwrap();
        let done = deploy.wait(Duration::MAX).run(async |_| ()).await;
        assert!(matches!(done, Err(Error::Unreachable { .. })), "{done:?}");
    }
}
