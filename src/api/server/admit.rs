//! Admits an authenticated request: gives it the budget of its tenant, runs it in the tenant's
//! lane, and charges its response until the client has read it.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, Method, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::{Budget, Class, Exhausted, Permit, Resource, Scheduled};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Frame, SizeHint};

use super::route::Route;
use super::tenant::tenant;
use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::auth::audit;
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::store::{ErrorCode, WriteOutcome};

/// The fixed charge of a request covers a response of this size.
const SMALL_RESPONSE_BYTES: u64 = 4 << 10;

/// A request that has the budget of its tenant.
pub(super) struct Admitted {
    access: Access,
    budget: Budget,
    method: Method,
    route: &'static str,
    is_memory_exempt: bool,
}

impl Admitted {
    fn check_resources(&self) -> Result<(), Exhausted> {
        if self.is_memory_exempt {
            self.budget.check_share()
        } else {
            self.budget.admit()
        }
    }

    /// The response to a request that fails after its handler has started. If it is a write, it may
    /// have been proposed.
    fn interrupted_response(&self, error: ApiError) -> Response {
        if self.method.is_safe() {
            error.into_response()
        } else {
            error.with_outcome(WriteOutcome::Unknown).into_response()
        }
    }

    /// Replaces a response for which the tenant has no memory.
    fn dropped_response(&self, exhausted: Exhausted) -> Response {
        // Clients would conclude from `overloaded` (503) that a write was not applied.
        let code = if self.method.is_safe() {
            ErrorCode::Overloaded
        } else {
            ErrorCode::Timeout
        };
        let detail = format!("the response was dropped: {exhausted}");
        self.interrupted_response(ApiError::new(code, detail))
    }
}

/// Gives the caller the budget of its tenant.
pub(super) fn admit(
    caller: &mut Caller,
    route: &Route,
    method: Method,
    headers: &HeaderMap,
) -> Admitted {
    let tenant = tenant(caller, headers);
    let class = route.class.unwrap_or(Class::Regular);
    caller.budget = match &caller.connection.account {
        Some(account) => account.budget(tenant, class),
        None => caller
            .app
            .admission
            .open_account(tenant.clone())
            .budget(tenant, class),
    };
    Admitted {
        access: caller.access.clone(),
        budget: caller.budget.clone(),
        method,
        route: route.path,
        is_memory_exempt: route.is_memory_exempt(),
    }
}

/// Runs a handler, or returns its refusal, within the share of the request's tenant.
pub(super) async fn run(
    app: &App,
    admitted: Admitted,
    handling: Result<BoxFuture<'_, Response>, ApiError>,
) -> Response {
    let respond = pin!(async {
        let handling = match handling {
            Ok(handling) => handling,
            Err(refusal) => return refusal.into_response(),
        };
        // Checked in the tenant's lane, so that each request of a burst sees what those before it
        // have taken.
        if let Err(exhausted) = admitted.check_resources() {
            return refusal_error(exhausted).into_response();
        }

        let access = &admitted.access;
        let response = if matches!(access, Access::Token(..)) {
            // Both branches are cancel-safe, as when the client disconnects.
            tokio::select! {
                biased;
                response = handling => response,
                error = access.wait_until_revoked(app) => {
                    return admitted.interrupted_response(error.into());
                }
            }
        } else {
            handling.await
        };

        if let Some(error) = audit::response_error(&response) {
            app.caches
                .audit
                .log_if_denied(&admitted.method, admitted.route, access, error);
        }
        charge_response(&admitted.budget, response)
            .unwrap_or_else(|exhausted| admitted.dropped_response(exhausted))
    });
    admitted.budget.schedule(respond).await
}

/// The error for a request that has not reached its handler.
pub(super) fn refusal_error(exhausted: Exhausted) -> ApiError {
    let error = ApiError::from(exhausted).with_outcome(WriteOutcome::NotApplied);
    match exhausted {
        Exhausted(Resource::Sockets) => error.with_header(header::CONNECTION, "close"),
        Exhausted(_) => error,
    }
}

/// Charges a large or streamed response to the budget, until the connection has written it.
fn charge_response(budget: &Budget, mut response: Response) -> Result<Response, Exhausted> {
    let reserved = match response.body().size_hint().exact() {
        Some(..=SMALL_RESPONSE_BYTES) => return Ok(response),
        Some(length) => Some(budget.acquire(usize::try_from(length).unwrap_or(usize::MAX))?),
        None => None,
    };
    // `routes` may encode an error again, and charges the new text to this budget. The error can be
    // large, because it may contain the results of a transaction.
    response.extensions_mut().insert(budget.clone());
    // A stream does its work while it is sent, so it is polled in the tenant's lane.
    let scheduled = if reserved.is_none() {
        budget.scheduled()
    } else {
        None
    };
    let budget = budget.clone();
    Ok(response.map(|body| {
        Body::new(ChargedBody {
            body,
            budget,
            scheduled,
            reserved,
        })
    }))
}

/// A body whose chunks are charged until the connection has written them.
struct ChargedBody {
    body: Body,
    budget: Budget,
    scheduled: Option<Scheduled>,
    /// The memory of a body of known length, until the connection takes its first frame.
    reserved: Option<Permit>,
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self {
            body,
            budget,
            scheduled,
            reserved,
        } = self.get_mut();
        let frame = ready!(match scheduled {
            Some(scheduled) => scheduled.poll(cx, |cx| Pin::new(body).poll_frame(cx)),
            None => Pin::new(body).poll_frame(cx),
        });
        *reserved = None;
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(|data| budget.hold(data)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
