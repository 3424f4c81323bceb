//! What a watch and the log share: NDJSON or server-sent events, and where a client resumes.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bitacora_types::{Index, TimelineId};
use bytes::Bytes;
use http_body::Frame;
use serde::Serialize;

use crate::api::common::error::ApiError;
use crate::api::common::fields::to_json;
use crate::api::http::params::{self, Param, ParamKind, Params};
use crate::api::service::feed::MAX_STALENESS_DEFAULT;
use crate::store::{ErrorCode, StateView, Store, StoreError, Subscriber};

/// `max_staleness=` of a stream. A node that is cut off gets no new entries.
pub(crate) const MAX_STALENESS: Param = Param::new(
    "max_staleness",
    ParamKind::Text("Duration", Some("10s")),
    "A stream ends when the data of the node is older than this.",
);

/// `history_id=` of a stream.
pub(crate) const HISTORY_ID: Param = Param::new(
    "history_id",
    ParamKind::Text("Text", None),
    "The `Bitacora-History-Id` of the response from which `from` comes. An unrelated cluster refuses it.",
);
const HISTORY_ID_HEADER: HeaderName = HeaderName::from_static("bitacora-history-id");

/// Header of a stream.
pub(crate) const RESUME_HEADERS: &[Param] = &[Param::new(
    "Last-Event-ID",
    ParamKind::Number {
        min: 0,
        max: u64::MAX,
        default: None,
    },
    "The response starts after this index. Overrides `from`.",
)];

/// The format of the lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Ndjson,
    ServerSentEvents,
}

impl Framing {
    /// The format that the client accepts.
    pub(crate) fn from_accept(headers: &HeaderMap) -> Self {
        if params::accepts(headers, "text/event-stream") {
            Self::ServerSentEvents
        } else {
            Self::Ndjson
        }
    }

    /// A bookmark, a state or an error. `id` is the index after which a browser continues.
    pub(crate) fn event_frame(
        self,
        name: &str,
        id: Option<Index>,
        data: &impl Serialize,
    ) -> String {
        let data = to_json(data);
        match (self, id) {
            (Self::Ndjson, _) => format!("{data}\n"),
            (Self::ServerSentEvents, None) => format!("event: {name}\ndata: {data}\n\n"),
            (Self::ServerSentEvents, Some(id)) => {
                format!("event: {name}\nid: {id}\ndata: {data}\n\n")
            }
        }
    }

    pub(crate) fn error_frame(self, error: StoreError) -> Frame<Bytes> {
        let problem = ApiError::from(error).into_inline();
        Frame::data(self.event_frame("error", None, &problem).into())
    }

    pub(crate) const fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Ndjson => "application/x-ndjson",
            Self::ServerSentEvents => "text/event-stream",
        })
    }
}

/// The last index up to which the only subscription has no unread changes. `None` while this node
/// is behind its client, which may have seen later entries at another node.
pub(crate) fn read_upto(store: &Store, subscriber: &Subscriber) -> Option<Index> {
    let position = subscriber.position(0)?;
    if position > store.next_index() {
        return None;
    }
    position.previous()
}

/// Takes [`MAX_STALENESS`].
pub(crate) fn take_max_staleness(params: &mut Params) -> Result<Duration, ApiError> {
    Ok(params
        .duration(MAX_STALENESS.name)?
        .unwrap_or(MAX_STALENESS_DEFAULT))
}

/// Takes [`HISTORY_ID`], and returns the id of this node's history.
///
/// # Errors
/// `other_history` if the client has named another one, and `not_ready` if this node has none yet.
pub(crate) fn check_history_id(
    params: &mut Params,
    store: &Store,
) -> Result<Option<TimelineId>, ApiError> {
    let own = store.with_state(StateView::history_id);
    let Some(given) = params.text(HISTORY_ID.name)? else {
        return Ok(own);
    };
    let id = own.ok_or(StoreError::NoData)?;
    if id.to_string() == given {
        return Ok(own);
    }
    let detail = "the stream began in another cluster, and this one was not restored from its \
                  backups, so its indexes mean nothing here. Check the URL, or start again from \
                  the current keys";
    Err(ApiError::new(ErrorCode::OtherHistory, detail))
}

/// Names the history to which the indexes of a response belong.
pub(crate) fn set_history_id_header(headers: &mut HeaderMap, id: Option<TimelineId>) {
    if let Some(id) = id
        && let Ok(value) = HeaderValue::try_from(id.to_string())
    {
        headers.insert(HISTORY_ID_HEADER, value);
    }
}

/// The index after `Last-Event-ID`, which a client sends when it reconnects to an event stream.
pub(crate) fn resume_index(headers: &HeaderMap) -> Result<Option<Index>, ApiError> {
    let Some(last) = headers.get("last-event-id") else {
        return Ok(None);
    };
    let Some(index) = last.to_str().ok().and_then(|last| last.parse().ok()) else {
        let detail = "Last-Event-ID must be the index of an entry";
        return Err(ApiError::new(ErrorCode::BadParameter, detail));
    };
    Ok(Some(Index::new(index).next()))
}
