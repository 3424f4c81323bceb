//! A prefix in a bucket, behind the `object_store` crate.

use std::error::Error as StdError;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bitacora_config::Provider;
use bitacora_os::panic::PanicPolicy;
use bitacora_tasks::StopToken;
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, future, stream};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    GetOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig,
};
use tokio::runtime::Runtime;

use super::{Backend, Listing, Object, Upload, join};

/// An object is read in ranges of this length, so that each has its own deadline and retries.
const RANGE_BYTES: u64 = 4 << 20;
/// The length of the first range. It is short, because many readers need only the header.
const FIRST_RANGE_BYTES: u64 = 16 << 10;
/// The smallest part of a multipart upload that S3 and GCS accept.
const PART_MIN_BYTES: u64 = 5 << 20;
/// The most parts of a multipart upload that S3 and GCS accept.
const PARTS_MAX: u64 = 10_000;
/// An upload may be this many times as long as its estimate.
const ESTIMATE_MARGIN: u64 = 2;
/// A request is not retried after this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The text of an error from the store is cut off after this many words.
const ERROR_MAX_WORDS: usize = 100;

/// Pairs of a symptom in the text of an error, and the advice for it. The text is searched because
/// `object_store` has no types for these errors.
const ADVICE: [(&str, &str); 7] = [
    (
        "scheme is not allowed",
        "An http:// endpoint needs AWS_ALLOW_HTTP=true, or the same variable of its provider",
    ),
    (
        "Invalid URI",
        "The endpoint must begin with https:// or http://",
    ),
    (
        "169.254.169.254",
        "No variable has credentials, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    ),
    (
        "invalid peer certificate",
        "If a private CA has issued the certificate of the store, name its file in SSL_CERT_FILE",
    ),
    (
        "Content-MD5",
        "A bucket with Object Lock needs AWS_CHECKSUM_ALGORITHM=sha256",
    ),
    (
        "invalid path",
        "An object whose name has an empty part or a control character prevents the listing: move it \
         out of the folder",
    ),
    (
        "?delete ",
        "If the store does not implement DeleteObjects, set AWS_DISABLE_BULK_DELETE=true",
    ),
];

/// A runtime that runs requests on the calling thread, so that TLS and checksums do not delay
/// consensus. Unlike a bare [`Runtime`], it may be dropped inside a task.
struct BlockingRuntime(Option<Runtime>);

impl BlockingRuntime {
    fn block_on<T>(&self, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let runtime = self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        runtime.block_on(future)
    }
}

impl Drop for BlockingRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[derive(Clone)]
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefix: String,
    runtime: Arc<BlockingRuntime>,
    stop: StopToken,
}

impl Bucket {
    pub(super) fn connect(
        provider: Provider,
        bucket: &str,
        prefix: &str,
        stop: &StopToken,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(Self {
            store: build_client(provider, bucket).map_err(|error| io_error(&error))?,
            prefix: prefix.to_owned(),
            runtime: Arc::new(BlockingRuntime(Some(runtime))),
            stop: stop.clone(),
        })
    }

    fn path(&self, path: &str) -> object_store::Result<Path> {
        Ok(Path::parse(format!("{}/{path}", self.prefix))?)
    }

    /// Blocks until `request` completes, or a stop is requested. The client of the store sets the
    /// deadline.
    fn wait<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let request = async {
            // Cancel-safe: the caller aborts its upload.
            tokio::select! {
                biased;
                () = self.stop.wait_until_requested() => Err(io::Error::other("interrupted")),
                response = request => response.map_err(|error| io_error(&error)),
            }
        };
        // object_store panics if a variable does not fit into a URL or a header.
        let run = AssertUnwindSafe(|| PanicPolicy::Unwind.call(|| self.runtime.block_on(request)));
        let advice = "cannot build the request; check the endpoint and the credentials for spaces \
                      and line breaks";
        catch_unwind(run).unwrap_or_else(|_| Err(io::Error::other(advice)))
    }

    async fn get(&self, path: &str, options: GetOptions) -> object_store::Result<Bytes> {
        let response = self.store.get_opts(&self.path(path)?, options).await?;
        response.bytes().await
    }
}

fn to_object(path: String, meta: ObjectMeta) -> Object {
    let modified_unix_ms = u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or_default();
    Object {
        path,
        size_bytes: meta.size,
        modified_unix_ms,
        e_tag: meta.e_tag,
    }
}

impl Backend for Bucket {
    fn list(&self, folder: &str) -> io::Result<Listing> {
        let prefix = self.path(folder).map_err(|error| io_error(&error))?;
        let found = self.wait(self.store.list_with_delimiter(Some(&prefix)))?;
        let mut listing = Listing::default();
        for meta in found.objects {
            // The web consoles of the providers create an empty object with the name of a folder.
            if meta.location == prefix {
                continue;
            }
            let path = join(folder, meta.location.filename().unwrap_or_default());
            listing.objects.push(to_object(path, meta));
        }
        for name in found.common_prefixes.iter().filter_map(Path::filename) {
            listing.folders.push(name.to_owned());
        }
        Ok(listing)
    }

    fn find(&self, path: &str) -> io::Result<Option<Object>> {
        self.wait(async {
            match self.store.head(&self.path(path)?).await {
                Ok(meta) => Ok(Some(to_object(path.to_owned(), meta))),
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    fn open(&self, object: &Object) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(RangeReader {
            bucket: self.clone(),
            object: object.clone(),
            end: 0,
            range: Bytes::new(),
        }))
    }

    fn read_all(&self, objects: &[&Object]) -> Vec<io::Result<Bytes>> {
        let requests = objects
            .iter()
            .map(|object| self.get(&object.path, GetOptions::default()));
        match self.wait(async { Ok(future::join_all(requests).await) }) {
            Ok(responses) => responses
                .into_iter()
                .map(|bytes| bytes.map_err(|error| io_error(&error)))
                .collect(),
            Err(error) => objects
                .iter()
                .map(|_| Err(io::Error::other(error.to_string())))
                .collect(),
        }
    }

    fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.wait(async { self.store.put(&self.path(path)?, bytes.into()).await })?;
        Ok(())
    }

    fn start_upload(&self, path: &str, estimated_bytes: u64) -> io::Result<Box<dyn Upload + '_>> {
        let part_bytes = estimated_bytes
            .div_ceil(PARTS_MAX / ESTIMATE_MARGIN)
            .max(PART_MIN_BYTES);
        let multipart = self.wait(async { self.store.put_multipart(&self.path(path)?).await })?;
        Ok(Box::new(Multipart {
            bucket: self,
            upload: multipart,
            part: Vec::new(),
            part_bytes: usize::try_from(part_bytes).unwrap_or(usize::MAX),
            is_complete: false,
        }))
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn delete(&self, paths: &[&str]) -> io::Result<()> {
        let paths: Vec<_> = paths.iter().map(|path| self.path(path)).collect();
        let results = self.store.delete_stream(stream::iter(paths).boxed());
        let results = results.map(|result| match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        });
        self.wait(results.try_collect())
    }

    fn delete_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

fn build_client(provider: Provider, bucket: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    bitacora_security::install_crypto_provider();
    let retry = RetryConfig {
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    Ok(match provider {
        Provider::S3 => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
            Arc::new(builder.with_retry(retry).build()?)
        }
        Provider::Gcs => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket);
            Arc::new(builder.with_retry(retry).build()?)
        }
        Provider::Azure => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket);
            Arc::new(builder.with_retry(retry).build()?)
        }
    })
}

/// Converts an error of the store. The message has the root cause and advice, but no credentials.
///
/// The kind is always `Other`, because a decoder would take `UnexpectedEof` for a truncated backup.
fn io_error(error: &object_store::Error) -> io::Error {
    let mut cause: &(dyn StdError + 'static) = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    let cause = cause.to_string();
    let mut text = error.to_string();
    if !text.contains(&cause) {
        text = format!("{text}: {cause}");
    }

    let mut message = without_credentials(&text);
    if let Some((_, advice)) = ADVICE.iter().find(|(symptom, _)| text.contains(symptom)) {
        message = format!("{message}. {advice}");
    }
    io::Error::other(message)
}

/// Removes credentials from the text of an error.
///
/// A URL may have a password or a signature. The XML body of a response may repeat the session
/// token, so only its code and its message are kept.
fn without_credentials(text: &str) -> String {
    let before_xml = text.split('<').next().unwrap_or_default();
    let mut words: Vec<String> = before_xml
        .split_whitespace()
        .take(ERROR_MAX_WORDS)
        .map(redact_url)
        .collect();
    for tag in ["<Code>", "<Message>"] {
        if let Some((_, after_tag)) = text.split_once(tag) {
            let content = after_tag.split('<').next().unwrap_or_default();
            words.push(content.to_owned());
        }
    }
    words.join(" ")
}

/// Removes the user, the password and the query from `word`, if it is a URL.
fn redact_url(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else {
        return word.to_owned();
    };
    let without_query = rest.split('?').next().unwrap_or_default();
    let host_and_path = without_query.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host_and_path}")
}

/// Reads one version of an object, with one request for each range.
struct RangeReader {
    bucket: Bucket,
    object: Object,
    /// The offset after `range`.
    end: u64,
    /// What is left of the last response.
    range: Bytes,
}

impl RangeReader {
    fn read_next_range(&mut self) -> io::Result<()> {
        let length = if self.end == 0 {
            FIRST_RANGE_BYTES
        } else {
            RANGE_BYTES
        };
        let length = length.min(self.object.size_bytes - self.end);
        let options = GetOptions {
            range: Some((self.end..self.end + length).into()),
            if_match: self.object.e_tag.clone(),
            ..GetOptions::default()
        };
        let bytes = self
            .bucket
            .wait(self.bucket.get(&self.object.path, options))?;
        if bytes.len() as u64 != length {
            return Err(io::Error::other("the response is incomplete"));
        }
        self.range = bytes;
        self.end += length;
        Ok(())
    }
}

impl Read for RangeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.range.is_empty() && self.end < self.object.size_bytes {
            self.read_next_range()?;
        }
        (&mut self.range).reader().read(buffer)
    }
}

/// A multipart upload. Dropping it before it is complete aborts it.
struct Multipart<'a> {
    bucket: &'a Bucket,
    upload: Box<dyn MultipartUpload>,
    /// The bytes that were not sent yet.
    part: Vec<u8>,
    /// The length of each part but the last. Some stores require that they are all equal.
    part_bytes: usize,
    is_complete: bool,
}

impl Multipart<'_> {
    fn send_part(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.part);
        self.bucket.wait(self.upload.put_part(part.into()))
    }
}

impl Upload for Multipart<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.part.len() == self.part_bytes {
                self.send_part()?;
            }
            let free_bytes = self.part_bytes - self.part.len();
            let (fitting, rest) = bytes.split_at(bytes.len().min(free_bytes));
            self.part.extend_from_slice(fitting);
            bytes = rest;
        }
        Ok(())
    }

    fn complete(&mut self) -> io::Result<()> {
        self.send_part()?;
        self.bucket.wait(self.upload.complete())?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Multipart<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        let abort = async { Ok(tokio::time::timeout(ABORT_TIMEOUT, self.upload.abort()).await?) };
        // A failure only wastes space: the parts of an incomplete upload are in no listing.
        let _ = self.bucket.runtime.block_on(abort);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_task_may_drop_a_bucket() {
        let stop = bitacora_tasks::Tasks::new().stop_token();
        drop(Bucket::connect(Provider::S3, "bucket", "folder", &stop).unwrap());
    }

    #[tokio::test]
    async fn a_store_that_cannot_delete_in_bulk_gets_advice() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
            .with_allow_http(true)
            .with_bucket_name("bucket")
            .with_access_key_id("id")
            .with_secret_access_key("key");
        bitacora_security::install_crypto_provider();
        let store = store.build().unwrap();
        let refuse = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            connection.read_u8().await.unwrap();
            let response = b"HTTP/1.1 405 Method Not Allowed\r\nContent-Length: 0\r\n\r\n";
            connection.write_all(response).await.unwrap();
            connection
        };
        let mut deletes = store.delete_stream(stream::iter([Ok(Path::from("old"))]).boxed());
        let (_connection, deleted) = tokio::join!(refuse, deletes.next());
        let message = io_error(&deleted.unwrap().unwrap_err()).to_string();
        assert!(message.contains("AWS_DISABLE_BULK_DELETE"), "{message}");
    }

    #[test]
    fn an_error_shows_no_credentials() {
        let text = "GET http://me:secret@host/b?sig=secret: 400 <Error><Code>ExpiredToken</Code>\
                    <Message>Too late.</Message><Token-0>secret</Token-0></Error>";
        let shown = without_credentials(text);
        assert_eq!(shown, "GET http://host/b 400 ExpiredToken Too late.");
    }
}
