//! `GET /v1/log`: a page of records, or an unbounded stream, as NDJSON or server-sent events.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_api_types::{Bookmark, RecordKind, RecordOutcome};
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{
    Author, Coverage, Detail, HistoryItem, ItemVerdict, RecordHeader, RecordPage, RecordScan,
};
use bitacora_types::{Index, Key, Right, whole_ms};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body::Frame;

use super::framing::{self, Framing};
use super::moment::{Limit, Moment};
use super::records::{Encoder, View, record_kind, record_outcome};
use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::headers::INDEX;
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param, ParamKind, Params};
use crate::api::service::feed::{self, Chunks, Feed, Replay};
use crate::api::service::read;
use crate::store::{Consistency, StateView, StoreError, Subscriber, SubscriptionId, Topic};

/// Records in one page of a stream.
const FOLLOW_PAGE_LEN: usize = 256;
/// Headers of a page.
const NEXT_INDEX: &str = "bitacora-next-index";
const HAS_MORE: &str = "bitacora-has-more";
const COMPLETE_FROM: &str = "bitacora-complete-from";
/// The end of a range of indexes that has no upper bound.
const NO_END: Index = Index::new(u64::MAX);
const ALL_TIMES: RangeInclusive<u64> = 0..=u64::MAX;
/// Parameters of `GET /v1/log`.
pub(crate) const LOG_PARAMS: &[Param] = &[
    params::KEY,
    params::PREFIX,
    params::START,
    params::END,
    Param::new(
        "exclude",
        ParamKind::List("Text"),
        "No keys that begin with this.",
    ),
    Param::new(
        "kind",
        ParamKind::List("RecordKind"),
        "Only records of these kinds.",
    ),
    Param::new(
        "outcome",
        ParamKind::List("RecordOutcome"),
        "Only records with these outcomes.",
    ),
    Param::new(
        "author",
        ParamKind::Text("Text", None),
        "Only records with this `author`.",
    ),
    Param::new(
        "since",
        ParamKind::Text("At", None),
        "Only records from this index or time on.",
    ),
    Param::new(
        "until",
        ParamKind::Text("At", None),
        "Only records up to this index or time.",
    ),
    Param::new(
        "reverse",
        ParamKind::Flag(false),
        "Whether the newest record is first.",
    ),
    Param::new(
        "from",
        ParamKind::Text("At", None),
        "Where the page begins; default: the oldest record, or with `reverse` the newest.",
    ),
    params::LIMIT,
    Param::new(
        "summary",
        ParamKind::Flag(false),
        "Whether to return only the beginning of each record.",
    ),
    Param::new(
        "partial",
        ParamKind::Flag(false),
        "Whether the page may reach before the complete history, where only the last changes of each key are left.",
    ),
    Param::new(
        "follow",
        ParamKind::Flag(false),
        "Whether new records follow; `limit` is ignored.",
    ),
    Param::new(
        "consistency",
        ParamKind::Text("Consistency", Some("stale")),
        "`linearizable`: the node first gets every record that was acknowledged before the request.",
    ),
    framing::MAX_STALENESS,
    framing::HISTORY_ID,
    params::TIMEOUT,
];

/// The order of the records in a page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    OldestFirst,
    NewestFirst,
}

/// The records that a request covers.
struct Bounds {
    /// The first index, if the request has a lower bound.
    start: Option<Index>,
    /// The index after the last one.
    end: Index,
    /// The limits that have no index, because they are before the complete history.
    times_unix_ms: RangeInclusive<u64>,
}

/// `GET /v1/log`.
pub(crate) async fn log(mut context: Context) -> Result<Response, ApiError> {
    let mut feed = LogFeed::new(&mut context)?;
    let params = &mut context.params;
    let limit = params.limit()?;
    let order = if params.flag("reverse", false)? {
        Order::NewestFirst
    } else {
        Order::OldestFirst
    };
    let follow = params.flag("follow", false)?;
    let consistency = params.consistency_or(Consistency::Stale)?;
    let max_staleness = framing::take_max_staleness(params)?;
    let has_until = params.len_of("until") > 0;
    if follow && (order == Order::NewestFirst || has_until || feed.coverage == Coverage::Partial) {
        return Err(params::bad_parameter(
            "follow",
            "does not work with reverse, until or partial",
        ));
    }

    if consistency == Consistency::Linearizable {
        read::barrier(&feed.app, &context.access, consistency, context.deadline).await?;
    }
    if follow {
        feed.app.store.wait_for_known_staleness().await;
    }
    feed.app.store.check_has_data()?;
    let history_id = framing::check_history_id(&mut context.params, &feed.app.store)?;
    let keys = feed.filter.selection.keys.clone();
    let audit = &feed.app.caches.audit;
    audit.log_changes_read("log", &context.access, &keys.unwrap_or_else(KeyRange::all));
    // Read before the page, so that the headers never claim newer data than it has.
    let staleness = feed.app.store.staleness();
    let applied = feed.app.store.next_index().previous();
    let mut bounds = take_bounds(&mut context, order, feed.coverage).await?;
    feed.times_unix_ms = bounds.times_unix_ms.clone();
    if order == Order::NewestFirst {
        bounds.end = bounds
            .end
            .min(applied.map_or(Index::default(), Index::next));
    }
    let Context {
        app,
        access,
        budget,
        ..
    } = context;

    let mut response = if follow {
        bounds.end = NO_END;
        // This page only finds the index at which the stream begins.
        let page = feed.first_page(&bounds, order, FOLLOW_PAGE_LEN).await?;
        let first = page.items.first().map(HistoryItem::index).or(page.large);
        let start = first.unwrap_or(page.rest.start);
        let subscriber = app.store.subscribe(Topic::log(), start);
        feed::stream_response(&app, budget, feed, None, subscriber, max_staleness, access)
    } else {
        let page = feed.first_page(&bounds, order, limit).await?;
        let rest = page.rest.clone();
        let complete_from = page.complete_from;
        let lowest_read = match order {
            Order::NewestFirst if !rest.is_empty() => rest.end,
            _ => bounds.start.unwrap_or_default(),
        };
        let mut response = feed.page_response(page).await?;
        if feed.coverage == Coverage::Partial && lowest_read < complete_from {
            let headers = response.headers_mut();
            headers.insert(COMPLETE_FROM, complete_from.get().into());
        }
        set_page_headers(response.headers_mut(), &rest, order);
        response
    };
    if let Some(applied) = applied {
        response.headers_mut().insert(INDEX, applied.get().into());
    }
    read::set_staleness_header(response.headers_mut(), staleness);
    framing::set_history_id_header(response.headers_mut(), history_id);
    Ok(response)
}

/// Takes `since=`, `until=` and `from=`, and finds their indexes.
async fn take_bounds(
    context: &mut Context,
    order: Order,
    coverage: Coverage,
) -> Result<Bounds, ApiError> {
    let since = Moment::take_past(context, "since")?;
    let until = Moment::take(context, "until")?;
    let from = match order {
        Order::OldestFirst => Moment::take_past(context, "from")?,
        Order::NewestFirst => Moment::take(context, "from")?,
    };
    let resumed = framing::resume_index(&context.head.headers)?.map(Moment::Index);
    // `from` bounds the side at which the page begins. A client resumes only forwards.
    let (from_start, from_end) = match order {
        Order::OldestFirst => (resumed.or(from), None),
        Order::NewestFirst => (None, from),
    };

    let mut start = None;
    let mut earliest_ms = 0;
    for moment in since.into_iter().chain(from_start) {
        match moment.lower_limit(context, coverage).await? {
            Limit::Index(index) => start = start.max(Some(index)),
            Limit::BeforeComplete { unix_ms } => earliest_ms = earliest_ms.max(unix_ms),
        }
    }
    let mut end = NO_END;
    let mut latest_ms = u64::MAX;
    for moment in until.into_iter().chain(from_end) {
        match moment.upper_limit(context, coverage).await? {
            Limit::Index(index) => end = end.min(index),
            Limit::BeforeComplete { unix_ms } => {
                end = end.min(context.app.store.with_state(StateView::records_start));
                latest_ms = latest_ms.min(unix_ms);
            }
        }
    }
    Ok(Bounds {
        start,
        end,
        times_unix_ms: earliest_ms..=latest_ms,
    })
}

/// Tells the client where the next page begins. `rest` has the indexes that this page has not read.
fn set_page_headers(headers: &mut HeaderMap, rest: &Range<Index>, order: Order) {
    let has_more = !rest.is_empty();
    let next = match order {
        Order::OldestFirst => Some(rest.start),
        Order::NewestFirst if has_more => rest.end.previous(),
        Order::NewestFirst => None,
    };
    if let Some(next) = next {
        headers.insert(NEXT_INDEX, next.get().into());
    }
    headers.insert(
        HAS_MORE,
        HeaderValue::from_static(if has_more { "true" } else { "false" }),
    );
}

#[derive(Clone)]
struct LogFeed {
    app: App,
    budget: Budget,
    cache_key: String,
    /// The keys whose records are searched, if the client may read all of them. Otherwise the
    /// cursor of a page could reveal a key.
    searched_keys: Option<KeyRange>,
    filter: Arc<Filter>,
    framing: Framing,
    detail: Detail,
    coverage: Coverage,
    times_unix_ms: RangeInclusive<u64>,
}

/// Decides which items of the history the client gets.
struct Filter {
    access: Access,
    selection: Selection,
}

impl Filter {
    fn judge(&self, item: &HistoryItem) -> ItemVerdict {
        if !self.selection.accepts_header(item.header()) || !self.access.may_see(item) {
            ItemVerdict::Ignore
        } else if self.selection.accepts_key(item) {
            ItemVerdict::Select
        } else {
            ItemVerdict::Count
        }
    }
}

/// What the client has asked for. An empty list of kinds or outcomes selects all.
#[derive(Debug)]
struct Selection {
    keys: Option<KeyRange>,
    excluded_prefixes: Vec<Vec<u8>>,
    author: Option<Author>,
    kinds: Vec<&'static str>,
    outcomes: Vec<&'static str>,
}

impl Selection {
    fn take(params: &mut Params, access: &Access) -> Result<Self, ApiError> {
        let author = params
            .text("author")?
            .map(|text| text.parse::<Author>())
            .transpose();
        Ok(Self {
            keys: params.key_range()?.authorize_overlap(access)?,
            excluded_prefixes: params.list("exclude"),
            author: author.map_err(|error| params::bad_parameter("author", error))?,
            kinds: take_names(params, "kind", RecordKind::NAMES)?,
            outcomes: take_names(params, "outcome", RecordOutcome::NAMES)?,
        })
    }

    fn accepts_header(&self, header: &RecordHeader) -> bool {
        if self
            .author
            .as_ref()
            .is_some_and(|author| *author != header.author)
        {
            return false;
        }
        let accepts = |names: &[&str], name| names.is_empty() || names.contains(&name);
        accepts(&self.kinds, record_kind(&header.action).as_str())
            && accepts(&self.outcomes, record_outcome(header.outcome).as_str())
    }

    fn accepts_key(&self, item: &HistoryItem) -> bool {
        let is_excluded = |key: &Key| {
            self.excluded_prefixes
                .iter()
                .any(|prefix| key.as_bytes().starts_with(prefix))
        };
        self.keys.as_ref().is_none_or(|keys| item.is_within(keys))
            && !item.key().is_some_and(is_excluded)
    }
}

/// Takes a repeatable parameter whose values must be among `known`.
fn take_names(
    params: &mut Params,
    name: &str,
    known: &[&'static str],
) -> Result<Vec<&'static str>, ApiError> {
    let mut names = Vec::new();
    for given in params.list(name) {
        let Some(found) = known
            .iter()
            .find(|known| known.as_bytes().eq_ignore_ascii_case(given.trim_ascii()))
        else {
            let given = String::from_utf8_lossy(&given);
            let reason = format!("must be one of {}, found {given:?}", known.join(", "));
            return Err(params::bad_parameter(name, reason));
        };
        names.push(*found);
    }
    Ok(names)
}

impl LogFeed {
    fn new(context: &mut Context) -> Result<Self, ApiError> {
        let Context {
            app,
            head,
            access,
            budget,
            params,
            ..
        } = context;
        let selection = Selection::take(params, access)?;
        let framing = Framing::from_accept(&head.headers);
        let detail = if params.flag("summary", false)? {
            Detail::Summary
        } else {
            Detail::Bounded
        };
        let coverage = if params.flag("partial", false)? {
            Coverage::Partial
        } else {
            Coverage::Complete
        };
        let cache_key = format!(
            "log {selection:?} {framing:?} {detail:?} {}",
            access.cache_key()
        );
        let searched_keys = selection
            .keys
            .clone()
            .filter(|keys| access.check_keys(Right::Read, keys).is_ok());
        let filter = Arc::new(Filter {
            access: access.clone(),
            selection,
        });
        Ok(Self {
            app: app.clone(),
            budget: budget.clone(),
            cache_key,
            searched_keys,
            filter,
            framing,
            detail,
            coverage,
            times_unix_ms: ALL_TIMES,
        })
    }

    async fn page(
        &self,
        indexes: Range<Index>,
        order: Order,
        limit: usize,
    ) -> Result<RecordPage, StoreError> {
        let scan = RecordScan {
            indexes,
            is_reverse: order == Order::NewestFirst,
            keys: self.searched_keys.clone(),
            limit,
            detail: self.detail,
            coverage: self.coverage,
        };
        let filter = self.filter.clone();
        let times_unix_ms = self.times_unix_ms.clone();
        let judge = move |item: &HistoryItem| {
            if times_unix_ms.contains(&item.header().wall_unix_ms) {
                filter.judge(item)
            } else {
                ItemVerdict::Ignore
            }
        };
        self.app.store.read_records(&self.budget, scan, judge).await
    }

    /// Reads the first page of a request. Without a lower bound, the oldest record is the bound.
    async fn first_page(
        &self,
        bounds: &Bounds,
        order: Order,
        limit: usize,
    ) -> Result<RecordPage, StoreError> {
        let Bounds { start, end, .. } = *bounds;
        let mut first = start.unwrap_or_else(|| match self.coverage {
            Coverage::Complete => self.app.store.with_state(StateView::records_start),
            Coverage::Partial => Index::default(),
        });
        loop {
            match self.page(first..end, order, limit).await {
                // It was pruned meanwhile. The loop ends, because each turn begins later.
                Err(StoreError::Compacted { first: oldest, .. })
                    if start.is_none() && first < oldest && oldest < end =>
                {
                    first = oldest;
                }
                page => return page,
            }
        }
    }

    fn encode(&self, page: RecordPage) -> Chunks {
        let encoder = Encoder {
            store: self.app.store.clone(),
            budget: self.budget.clone(),
            framing: self.framing,
            view: if self.detail == Detail::Summary {
                View::Summary
            } else {
                View::Log
            },
        };
        let Some(index) = page.large else {
            return encoder.lines(page.items, page.extras);
        };
        let lines = encoder.lines(page.items, page.extras.clone());
        let filter = self.filter.clone();
        let is_selected = move |item: &HistoryItem| filter.judge(item) == ItemVerdict::Select;
        // A record that began as a complete one must not lose items on the way.
        let coverage = if index < page.complete_from {
            Coverage::Partial
        } else {
            Coverage::Complete
        };
        let pieces = self
            .app
            .store
            .record_pieces(&self.budget, index, coverage, is_selected);
        lines
            .chain(encoder.large_line(pieces.boxed(), page.extras))
            .boxed()
    }

    /// The lines of all these entries, however many pages they take now.
    fn replay(self, indexes: Range<Index>) -> Chunks {
        let pages = stream::try_unfold(indexes, move |indexes| {
            let feed = self.clone();
            async move {
                if indexes.is_empty() {
                    return Ok(None);
                }
                let page = feed
                    .page(indexes, Order::OldestFirst, FOLLOW_PAGE_LEN)
                    .await?;
                let rest = page.rest.clone();
                Ok::<_, StoreError>(Some((feed.encode(page), rest)))
            }
        });
        pages.try_flatten().boxed()
    }

    /// The response with one page. An error in its first two chunks becomes an error response. A
    /// later one breaks the connection.
    async fn page_response(&self, page: RecordPage) -> Result<Response, StoreError> {
        let mut chunks = self.encode(page);
        let first = self
            .budget
            .hold(chunks.try_next().await?.unwrap_or_default());
        let body = match chunks.try_next().await? {
            None => first.into(),
            Some(second) => {
                let loaded = [first, self.budget.hold(second)];
                Body::from_stream(stream::iter(loaded).map(Ok).chain(chunks))
            }
        };
        Ok(feed::with_headers(body, self.framing.content_type()))
    }
}

impl Feed for LogFeed {
    fn content_type(&self) -> HeaderValue {
        self.framing.content_type()
    }

    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        self.framing.error_frame(error)
    }

    fn cache_key(&self, _: SubscriptionId) -> Option<&str> {
        Some(&self.cache_key)
    }

    async fn read(
        &mut self,
        _: SubscriptionId,
        from: Index,
    ) -> Result<(Chunks, Option<Index>), StoreError> {
        let page = self
            .page(from..NO_END, Order::OldestFirst, FOLLOW_PAGE_LEN)
            .await?;
        let next = page.rest.start;
        Ok((self.encode(page), Some(next)))
    }

    fn replay_read(&self, _: SubscriptionId, indexes: Range<Index>) -> Option<Replay> {
        let feed = self.clone();
        Some(Box::new(move || feed.clone().replay(indexes.clone())))
    }

    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes> {
        let upto = framing::read_upto(&self.app.store, subscriber)?;
        let mark = Bookmark {
            index: upto.get(),
            staleness_ms: age.map(whole_ms),
        };
        let frame = self.framing.event_frame("bookmark", Some(upto), &mark);
        Some(frame.into())
    }
}
