//! Reads of keys: `GET /v1/kv` and `GET /v1/kv/{key}`.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::Class;
use bitacora_api_types::{Folder, Item, Page};
use bitacora_state::StateView;
use bitacora_state::command::txn::KeyRange;
use bitacora_telemetry::metrics::ReadResult;
use bitacora_types::{ClusterId, Index, IndexEntry, Key, TimelineId, Value};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, timeout};

use super::moment::Moment;
use super::parse;
use crate::api::app::App;
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{self, item, to_json};
use crate::api::common::on_drop::OnDrop;
use crate::api::forward::route;
use crate::api::http::extract::Context;
use crate::api::http::params::{
    self, CONSISTENCY, FORWARD, Param, ParamKind, TIMEOUT, TIMEOUT_MAX,
};
use crate::api::http::response;
use crate::api::service::feed;
use crate::api::service::read::{self, record_read, set_freshness_headers};
use crate::store::{
    Consistency, ErrorCode, KeySearch, ListPage, ListQuery, Load, ReadError, ReadOutput, Store,
    StoreError,
};

pub(crate) const MAX_STALENESS: Param = Param::new(
    "max_staleness",
    ParamKind::Text("Duration", None),
    "With `consistency=stale`: if the state may be older, the read becomes linearizable.",
);
pub(super) const MIN_INDEX: Param = Param::new(
    "min_index",
    ParamKind::Number {
        min: 0,
        max: u64::MAX,
        default: None,
    },
    "The read waits until this index is applied.",
);
const AT: Param = Param::new(
    "at",
    ParamKind::Text("At", None),
    "Reads an earlier state: after an index, at a time, or this long ago.",
);
/// Parameters of `GET /v1/kv/{key}`.
pub(crate) const GET_PARAMS: &[Param] = &[
    CONSISTENCY,
    MAX_STALENESS,
    MIN_INDEX,
    AT,
    Param::new(
        "wait",
        ParamKind::Text("Timeout", None),
        "Waits until the key differs from the version in `If-None-Match`; without this header, \
         until the key exists.",
    ),
    TIMEOUT,
    FORWARD,
];
/// Header of `GET /v1/kv/{key}` and `GET /v1/kv`.
pub(crate) const CONDITIONAL_HEADERS: &[Param] = &[Param::new(
    "If-None-Match",
    ParamKind::Text("Text", None),
    "The `ETag` of the version that the client has. If it is the current one, the status is 304.",
)];
/// Parameters of `GET /v1/kv`.
pub(crate) const LIST_PARAMS: &[Param] = &[
    params::KEY,
    params::PREFIX,
    params::START,
    params::END,
    Param::new(
        "cursor",
        ParamKind::Text("Text", None),
        "The `next_cursor` of the previous page.",
    ),
    params::LIMIT,
    Param::new(
        "keys_only",
        ParamKind::Flag(false),
        "Leaves the values out.",
    ),
    Param::new(
        "folders",
        ParamKind::Flag(false),
        "Counts the keys that have a slash after `prefix` in `folders`, instead of listing them.",
    ),
    Param::new(
        "search",
        ParamKind::Text("Text", None),
        "Only keys that have this text after `prefix`. Letters of ASCII match in either case.",
    ),
    CONSISTENCY,
    MAX_STALENESS,
    MIN_INDEX,
    AT,
    TIMEOUT,
    FORWARD,
];
/// A constant, because a name as text is parsed and copied each time.
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// A page with more bytes of keys and values than this is encoded on another thread.
const INLINE_MAX_BYTES: usize = 64 << 10;

/// How fresh the response must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadOptions {
    pub consistency: Consistency,
    /// Maximum age of the state for a stale read.
    max_staleness: Option<Duration>,
    /// The node must have applied at least this index.
    min_index: Option<Index>,
    /// Read the state after this entry, not the current one. Each node that has applied the entry
    /// gives the same response.
    pub at: Option<Index>,
    /// A time or an age. [`wait_until_fresh`] sets `at` to its index.
    at_time: Option<Moment>,
}

impl ReadOptions {
    /// Takes the parameters that all reads have. The handler takes its own ones afterwards.
    pub(crate) fn take(context: &mut Context) -> Result<Self, ApiError> {
        let params = &mut context.params;
        let consistency = params.consistency()?;
        let max_staleness = params.duration("max_staleness")?;
        let min_index = params.number("min_index", 0, u64::MAX)?.map(Index::new);
        if max_staleness.is_some() && consistency != Consistency::Stale {
            let detail = "max_staleness works only with consistency=stale; add consistency=stale, \
                          or remove max_staleness";
            return Err(ApiError::new(ErrorCode::BadParameter, detail));
        }
        let (at, at_time) = match Moment::take_past(context, "at")? {
            None => (None, None),
            Some(Moment::Index(index)) => (Some(index), None),
            Some(time) => (None, Some(time)),
        };
        Ok(Self {
            consistency,
            max_staleness,
            min_index,
            at,
            at_time,
        })
    }
}

/// How a page is encoded.
#[derive(Clone, Copy)]
struct PageFormat {
    is_ndjson: bool,
    keys_only: bool,
    has_folders: bool,
}

/// `GET /v1/kv/{key}`. The headers keep a browser from running a page that somebody has stored, and
/// pages of other origins from loading a value as a script or an image.
pub(crate) async fn get(
    key: Result<RequestedKeys<Key>, ApiError>,
    context: Result<Context, ApiError>,
) -> Response {
    let result = async { read_value(key?, context?).await }.await;
    let mut response = result.into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox"),
    );
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
    response
}

async fn read_value(key: RequestedKeys<Key>, mut context: Context) -> Result<Response, ApiError> {
    let key = key.authorize_read(&context.access)?;
    let options = ReadOptions::take(&mut context)?;
    if let Some(max_wait) = context.params.duration("wait")?
        && !max_wait.is_zero()
    {
        // Boxed: keeps the future of other reads small.
        let waited = Box::pin(long_poll(&context, &key, max_wait)).await?;
        // The time of the long poll does not count against the timeout of the read.
        context.deadline += waited;
    }

    let started = Instant::now();
    let Context { app, head, .. } = &context;
    let options = wait_until_fresh(&context, options).await?;
    let read = match options.at {
        None => app.store.get(&key, options.consistency),
        Some(at) => {
            // Boxed: keeps the future of other reads small.
            Box::pin(get_at(&context, &key, at, options.consistency)).await?
        }
    };
    let record = |result| {
        record_read(app, options.consistency, result, context.trace, started);
    };
    let Some(entry) = &read.value else {
        record(ReadResult::NotFound);
        let mut missing = ApiError::from(StoreError::KeyNotFound).into_response();
        set_freshness_headers(missing.headers_mut(), &read, options.consistency);
        return Ok(missing);
    };

    let index = entry.metadata().modify_index;
    let mut response = if params::matches_if_none_match(&head.headers, index) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        let loaded = app
            .store
            .load(&context.budget, context.deadline, (key, entry.clone()))
            .await;
        let (_, entry) = loaded.inspect_err(|_| record(ReadResult::Error))?;
        response::ok_response(entry.value().to_bytes(), content_type(entry.value()))
    };
    record(ReadResult::Ok);
    response::set_etag(response.headers_mut(), index.get());
    set_freshness_headers(response.headers_mut(), &read, options.consistency);
    Ok(response)
}

/// Reads a key as it was after the entry `at`.
async fn get_at(
    context: &Context,
    key: &Key,
    at: Index,
    consistency: Consistency,
) -> Result<ReadOutput<Option<IndexEntry>>, StoreError> {
    let query = ListQuery {
        keys: key.into(),
        limit: 1,
        folders_after: None,
        search: None,
        at: Some(at),
    };
    let read = read_page(context, query, consistency).await?;
    Ok(read.map(|page| page.items.into_iter().next().map(|(_, entry)| entry)))
}

fn content_type(value: &Value) -> HeaderValue {
    let unknown = HeaderValue::from_static("application/octet-stream");
    match value.content_type() {
        "" => unknown,
        known => HeaderValue::from_str(known).unwrap_or(unknown),
    }
}

/// Waits at most `max_wait` until the key changes, and returns how long that took. The caller then
/// reads the key as always, so the response is as fresh as the client asks for.
async fn long_poll(context: &Context, key: &Key, max_wait: Duration) -> Result<Duration, ApiError> {
    let Context {
        app, head, budget, ..
    } = context;
    if max_wait > TIMEOUT_MAX {
        return Err(params::bad_parameter(
            "wait",
            "must be at most 60s; repeat the request to wait longer",
        ));
    }
    budget.with_class(Class::LongLived).admit()?;
    let _gauge = app.metrics.api.log_tails.increment_scoped();
    let started = Instant::now();
    let stop = app.tasks.stop_token();
    let changed = wait_for_change(&app.store, key, &head.headers, started + max_wait);
    // All branches are cancel-safe.
    tokio::select! {
        _ = timeout(max_wait, changed) => {}
        () = stop.wait_until_requested() => {}
        // The read that follows reports that there is no leader.
        () = feed::wait_until_stale(app, feed::MAX_STALENESS_DEFAULT) => {}
    }
    Ok(started.elapsed())
}

/// Waits until this node sees another version of the key than the one that `If-None-Match` names;
/// without this header, until the key exists. Also returns if this node has not applied the named
/// version by `deadline`.
async fn wait_for_change(store: &Store, key: &Key, headers: &HeaderMap, deadline: Instant) {
    let known = params::if_none_match_index(headers);
    // This node may not have the version yet that the client has read at another node.
    if let Some(known) = known
        && store.wait_until_applied(known, deadline).await.is_err()
    {
        return;
    }
    let has_changed = || {
        let entry = store.get(key, Consistency::Linearizable).value;
        let current = entry.map(|entry| entry.metadata().modify_index);
        match known {
            Some(known) => current != Some(known),
            None => current.is_some() || headers.contains_key(header::IF_NONE_MATCH),
        }
    };
    loop {
        let subscriber = store.subscribe(KeyRange::from(key), store.next_index());
        if has_changed() {
            return;
        }
        subscriber.wait_until_ready().await;
    }
}

/// `GET /v1/kv`.
pub(crate) async fn list(mut context: Context) -> Result<Response, ApiError> {
    let started = Instant::now();
    let options = ReadOptions::take(&mut context)?;
    let params = &mut context.params;
    let cursor = params.bytes("cursor").unwrap_or_default();
    let prefix_len = params.len_of("prefix");
    let keys = params.key_range()?.authorize_read(&context.access)?;
    let keys = keys.intersect(parse::decode_cursor(cursor)?, None);
    let limit = params.limit()?;
    let keys_only = params.flag("keys_only", false)?;
    let has_folders = params.flag("folders", false)?;
    let search = params.bytes("search").filter(|text| !text.is_empty());
    let Context { app, head, .. } = &context;
    let audit = &app.caches.audit;
    match (keys_only, has_folders) {
        (true, _) => {}
        // A folder has the values of only one level.
        (false, true) => audit.log_range_read("list", &context.access),
        // A search may match all keys.
        (false, false) if search.is_some() => audit.log_read("search", &context.access, &keys),
        (false, false) => audit.log_read("list", &context.access, &keys),
    }
    let is_ndjson = !has_folders && params::accepts(&head.headers, "application/x-ndjson");

    let ReadOptions {
        consistency, at, ..
    } = wait_until_fresh(&context, options).await?;
    let query = ListQuery {
        keys,
        limit,
        folders_after: has_folders.then_some(prefix_len),
        search: search.map(|text| KeySearch::new(&text, prefix_len)),
        at,
    };
    let read = read_page(&context, query, consistency).await?;
    record_read(app, consistency, ReadResult::Ok, context.trace, started);

    let read = Arc::new(read);
    let revision = read.value.revision;
    let is_unmodified =
        revision.is_some_and(|revision| params::matches_if_none_match(&head.headers, revision));
    let mut response = if is_unmodified {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        let format = PageFormat {
            is_ndjson,
            keys_only,
            has_folders,
        };
        list_response(&context, read.clone(), format).await?
    };

    let headers = response.headers_mut();
    // Weak, because the response also has the last applied index.
    if let Some(revision) = revision
        && let Ok(tag) = HeaderValue::try_from(format!("W/\"{revision}\""))
    {
        headers.insert(header::ETAG, tag);
    }
    // One URL has two forms, and caches must not mix them.
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    set_freshness_headers(headers, &read, consistency);
    Ok(response)
}

/// Loads the values of a page, and encodes it.
async fn list_response(
    context: &Context,
    read: Arc<ReadOutput<ListPage>>,
    format: PageFormat,
) -> Result<Response, ApiError> {
    let Context {
        app,
        budget,
        deadline,
        ..
    } = context;
    let cluster = app.store.identity().cluster;
    let history = app.store.with_state(StateView::history_id);
    let folders = read.value.folders.iter().map(|(prefix, _)| prefix.len());
    let bytes = read.value.items.content_bytes() + folders.sum::<usize>();
    let next = read.value.next.as_ref().map(fields::page_cursor);

    let page = read.clone();
    let load = move |store: &Store| page_items(store, &page.value, format);
    let encode = move |items: Vec<Item>| {
        if format.is_ndjson {
            items.iter().map(|item| to_json(item) + "\n").collect()
        } else {
            encode_json(&read, items, format, cluster, history)
        }
    };
    let text = if bytes > INLINE_MAX_BYTES {
        let _permit = budget.acquire(bytes)?;
        read::encode_blocking(app, budget, *deadline, move |store, budget| {
            let items = load(store)?;
            let _text_permit = budget.acquire(values_json_len(&items))?;
            Ok(encode(items))
        })
        .await?
    } else {
        encode(app.store.run_cached_first(budget, *deadline, load).await?).into()
    };

    let media = if format.is_ndjson {
        "application/x-ndjson"
    } else {
        "application/json"
    };
    let mut response = text.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    let next = next.map(|next| utf8_percent_encode(&next, NON_ALPHANUMERIC).to_string());
    if let Some(Ok(next)) = next.map(HeaderValue::try_from) {
        headers.insert("bitacora-next-cursor", next);
    }
    Ok(response)
}

/// The length of the values of these items in JSON.
fn values_json_len(items: &[Item]) -> usize {
    items
        .iter()
        .filter_map(|item| item.value.as_ref().or(item.value_base64.as_ref()))
        .map(|value| fields::json_len(value.as_bytes()))
        .sum()
}

fn page_items(store: &Store, page: &ListPage, format: PageFormat) -> Result<Vec<Item>, ReadError> {
    if format.keys_only {
        let items = page
            .items
            .iter()
            .map(|(key, entry)| fields::metadata_item(key, entry.metadata()));
        return Ok(items.collect());
    }
    let loaded = store.try_load(&page.items)?;
    Ok(loaded.iter().map(|(key, entry)| item(key, entry)).collect())
}

fn encode_json(
    read: &ReadOutput<ListPage>,
    items: Vec<Item>,
    format: PageFormat,
    cluster: ClusterId,
    history: Option<TimelineId>,
) -> String {
    let ListPage {
        ttls_ms,
        implicit_leases,
        folders,
        ..
    } = &read.value;

    let ttls = ttls_ms
        .iter()
        .map(|(lease, ttl_ms)| (lease.to_string(), *ttl_ms));
    let folders = folders.iter().map(|(prefix, count)| {
        let fields::TextOrBase64 {
            text: prefix,
            base64: prefix_base64,
        } = fields::text_or_base64(prefix);
        Folder {
            prefix,
            prefix_base64,
            count: *count,
        }
    });
    to_json(&Page {
        items,
        count: read.value.items.len(),
        next_cursor: read.value.next.as_ref().map(fields::page_cursor),
        index: read.index.map(Index::get),
        cluster_id: cluster.to_string(),
        history_id: history.map(|id| id.to_string()),
        lease_ttls_ms: ttls.collect(),
        implicit_leases: implicit_leases.iter().map(ToString::to_string).collect(),
        folders: format.has_folders.then(|| folders.collect()),
    })
}

/// Waits until this node may serve a read, and checks the token again. Returns the options with the
/// consistency that the read has, and with `at_time` resolved into `at`.
pub(crate) async fn wait_until_fresh(
    context: &Context,
    options: ReadOptions,
) -> Result<ReadOptions, ApiError> {
    let app = &context.app;
    // Counts the read as an error if it fails here, or if the client disconnects meanwhile.
    let failed = OnDrop::new(|| {
        app.metrics
            .api
            .reads
            .increment(read::metric_label(options.consistency), ReadResult::Error);
    });
    let consistency = ensure_fresh(context, options).await?;
    // The token may have become invalid before this node was up to date.
    context.access.revalidate(app)?;
    let at = match options.at_time {
        None => options.at,
        // Boxed: keeps the future of other reads small.
        Some(time) => Some(Box::pin(time.index_at(context)).await?),
    };
    failed.disarm();
    Ok(ReadOptions {
        consistency,
        at,
        ..options
    })
}

/// Waits until the state is fresh enough, and returns the consistency of the read. A stale read
/// becomes linearizable if the state is too old.
async fn ensure_fresh(context: &Context, options: ReadOptions) -> Result<Consistency, ApiError> {
    let app = &context.app;
    let deadline = context.deadline;
    let mut consistency = options.consistency;
    // The state at a given index is the same on every node, so the read needs no barrier. This node
    // only has to have applied that index.
    if let Some(at) = options.at {
        let index = at.max(options.min_index.unwrap_or_default());
        app.store.wait_until_applied(index, deadline).await?;
        return Ok(consistency);
    }
    if consistency == Consistency::Stale {
        let is_fresh = || app.store.is_fresh(options.max_staleness);
        if is_fresh() {
            wait_for_index(app, options, deadline).await?;
            // The state may have become too old during the wait.
            if is_fresh() {
                app.store.check_has_data()?;
                return Ok(consistency);
            }
        }
        consistency = Consistency::Linearizable;
    }
    if !context.may_forward {
        route::require_leader(app, &context.head.uri, deadline).await?;
    }
    app.store.read_barrier(consistency, deadline).await?;
    wait_for_index(app, options, deadline).await?;
    Ok(consistency)
}

async fn wait_for_index(
    app: &App,
    options: ReadOptions,
    deadline: Instant,
) -> Result<(), StoreError> {
    match options.min_index {
        Some(index) => app.store.wait_until_applied(index, deadline).await,
        None => Ok(()),
    }
}

/// Lists keys; on another thread if that may scan many more keys than it returns.
async fn read_page(
    context: &Context,
    query: ListQuery,
    consistency: Consistency,
) -> Result<ReadOutput<ListPage>, StoreError> {
    let Context {
        app,
        budget,
        deadline,
        ..
    } = context;
    let may_scan = query.at.is_some() || query.folders_after.is_some() || query.search.is_some();
    let is_short = !may_scan || query.keys.single_key().is_some();
    let list = move |store: &Store| store.list(&query, consistency);
    if is_short {
        return app.store.run_cached_first(budget, *deadline, list).await;
    }
    Ok(app.store.run_blocking(budget, *deadline, list).await??)
}
