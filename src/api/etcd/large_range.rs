//! The body of the response to a large range. Its keys are measured first, because gRPC sends the
//! length of a message before it. Then they are read again in pages, at the same index.

use axum::body::Body;
use bitacora_admission::Budget;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, IndexEntry, Key, KeyEntry};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use itertools::Itertools;
use tokio::time::Instant;

use super::budget::{MESSAGE_MAX_BYTES, ResponseBudget};
use super::call::Call;
use super::encoding::Encoding;
use super::grpc::ok_trailers;
use super::large_message;
use super::proto::{KeyValue, RangeRequest, RangeResponse};
use super::status::Status;
use super::translate::range::{Selection, to_key_value, without_value};
use crate::api::common::error::ApiError;
use crate::store::{
    Consistency, ErrorCode, ReadError, STREAM_READ_TIMEOUT, StateView, Store, StoreError,
    into_batches,
};

/// A larger response is encoded while the client reads it. A page takes no more memory.
pub(super) const LARGE_RANGE_BYTES: usize = 4 << 20;
/// Maximum number of keys in a page.
const PAGE_KEYS: usize = 900;
/// Memory of an index entry that only the response keeps, besides its key and its value.
const ENTRY_BYTES: usize = 128;
/// An upper bound for the length of a response without its keys.
const HEAD_MAX_BYTES: usize = 128;

type Page = Vec<(Key, IndexEntry)>;

/// The keys of a response that are not encoded yet.
pub(super) struct LargeRange {
    first: Page,
    rest: Rest,
    /// The length of all these keys in protobuf.
    encoded_len: usize,
}

/// The keys after the first page, which were only measured.
struct Rest {
    request: RangeRequest,
    keys: KeyRange,
    at: Index,
    count: usize,
}

impl Rest {
    fn continue_after(&mut self, page: &Page) {
        if let Some((last, _)) = page.last() {
            self.keys.start = [last.as_bytes(), &[0]].concat();
        }
    }

    fn next_page(mut self, store: &Store) -> Result<(Page, Self), ReadError> {
        let view = store.state_view(Consistency::Linearizable).value;
        let found = view
            .range_at(self.at, &self.keys)?
            .filter_ok(|(_, entry)| self.request.matches_filters(entry))
            .map_ok(|(key, entry)| (key.into_owned(), entry.into_owned()));
        let page: Page = found.take(self.count.min(PAGE_KEYS)).try_collect()?;
        self.count -= page.len();
        self.continue_after(&page);
        if page.is_empty() {
            Err(ReadError::Removed)
        } else {
            Ok((page, self))
        }
    }

    /// Reads each page on a blocking thread, when the stream is polled for it.
    fn into_pages(
        self,
        store: Store,
        budget: Budget,
    ) -> impl Stream<Item = Result<Page, StoreError>> {
        stream::try_unfold((self, store, budget), async |(rest, store, budget)| {
            if rest.count == 0 {
                return Ok(None);
            }
            let deadline = Instant::now() + STREAM_READ_TIMEOUT;
            let (page, rest) = store
                .run_blocking(&budget, deadline, |store| rest.next_page(store))
                .await??;
            Ok(Some((page, (rest, store, budget))))
        })
    }
}

impl LargeRange {
    /// Measures the response, and charges what it holds until it is sent. This takes time in
    /// proportion to the keys of the first page.
    pub(super) fn new(
        view: &StateView,
        request: &RangeRequest,
        selection: Selection,
        budget: &mut ResponseBudget,
    ) -> Result<Self, Status> {
        let Selection {
            items: first,
            rest_count: count,
            rest_len,
            ..
        } = selection;
        let first_len: usize = first
            .iter()
            .map(|(key, entry)| request.item_len(key, entry))
            .sum();
        let encoded_len = first_len + rest_len;
        if (encoded_len + HEAD_MAX_BYTES) as u64 > MESSAGE_MAX_BYTES {
            let detail =
                "the response would exceed gRPC's limit of 2 GiB; read in pages with a limit";
            return Err(ApiError::new(ErrorCode::BadParameter, detail).into());
        }

        let first_bytes = first
            .iter()
            .map(|(key, entry)| ENTRY_BYTES + key.as_bytes().len() + entry.memory_len())
            .sum();
        budget.add(LARGE_RANGE_BYTES.max(first_bytes))?;

        let at = request.revision_index().unwrap_or(view.revision());
        let mut rest = Rest {
            request: request.clone(),
            keys: request.key_range()?,
            at,
            count,
        };
        rest.continue_after(&first);
        Ok(Self {
            first,
            rest,
            encoded_len,
        })
    }

    fn into_batches(
        self,
        store: Store,
        budget: Budget,
    ) -> impl Stream<Item = Result<Vec<KeyValue>, StoreError>> {
        let keys_only = self.rest.request.keys_only;
        let rest = self.rest.into_pages(store.clone(), budget.clone());
        let load = move |page: Page| {
            let batches = into_batches(page);
            if keys_only {
                stream::iter(batches)
                    .map(|batch| Ok(without_values(&batch)))
                    .boxed()
            } else {
                store
                    .load_batches(&budget, batches)
                    .map_ok(|batch| with_values(&batch))
                    .boxed()
            }
        };
        stream::iter([Ok(self.first)])
            .chain(rest)
            .map_ok(load)
            .try_flatten()
    }

    /// The body of `head` with these keys. It keeps the memory of `held` until it ends. If a read
    /// fails, a gRPC client gets the status, and JSON is cut off.
    pub(super) fn into_body(self, head: &RangeResponse, call: &Call, held: ResponseBudget) -> Body {
        let encoding = call.encoding;
        let encoded_len = self.encoded_len;
        let batches = self.into_batches(call.app.store.clone(), call.budget.clone());
        let chunks = large_message::chunks(encoding, head, batches, encoded_len).boxed();
        let frames = stream::unfold(Some((chunks, held)), move |state| async move {
            let (mut chunks, held) = state?;
            let last = match (chunks.try_next().await, encoding) {
                (Ok(Some(chunk)), _) => {
                    return Some((Ok(Frame::data(chunk)), Some((chunks, held))));
                }
                (Ok(None), Encoding::Json) => return None,
                (Ok(None), Encoding::Grpc) => Ok(Frame::trailers(ok_trailers())),
                (Err(error), Encoding::Json) => Err(error),
                (Err(error), Encoding::Grpc) => Ok(Status::from(error).into_frame(encoding)),
            };
            Some((last, None))
        });
        Body::new(StreamBody::new(frames))
    }
}

fn with_values(batch: &[(Key, KeyEntry)]) -> Vec<KeyValue> {
    batch
        .iter()
        .map(|(key, entry)| to_key_value(key, entry))
        .collect()
}

fn without_values(batch: &[(Key, IndexEntry)]) -> Vec<KeyValue> {
    batch
        .iter()
        .map(|(key, entry)| without_value(key, entry.metadata()))
        .collect()
}
