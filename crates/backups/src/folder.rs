//! A directory, or a prefix in a bucket, behind the `object_store` crate.

use std::error::Error as StdError;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bitacora_config::{Location, Provider};
use bitacora_consensus::archive::backup::{self, BackupSummary};
use bitacora_os::disk::{self, Disk, SystemDisk};
use bitacora_os::panic::PanicPolicy;
use bitacora_tasks::StopToken;
use bitacora_types::NodeName;
use bytes::{Buf, Bytes};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Runtime;

use crate::Error;

/// An object is read in ranges, so that each has a deadline and retries of its own. The first one
/// is short, because a listing needs only the header.
const FIRST_RANGE_BYTES: u64 = 16 << 10;
const RANGE_BYTES: u64 = 4 << 20;
const ERROR_MAX_WORDS: usize = 100;
/// A listing leaves out the files whose names have this prefix.
pub const PROBE_PREFIX: &str = ".probe-";
/// A request is not retried after this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);

/// A folder of backups. Clones share its connections.
#[derive(Clone)]
pub struct Folder {
    pub(crate) location: Location,
    pub(crate) store: Arc<dyn ObjectStore>,
    /// Runs on the calling thread, so that TLS and checksums do not delay consensus.
    pub(crate) runtime: Arc<Runtime>,
    stop: StopToken,
}

/// What a [`Folder`] contains.
pub struct Listing {
    /// In the order of their names.
    pub objects: Vec<Object>,
    pub folders: Vec<String>,
    /// Symbolic links without a target, which may be on a volume that is not mounted.
    pub broken_links: Vec<String>,
    /// Files that are named like an incomplete upload, and may still be backups.
    pub staged: Vec<PathBuf>,
}

impl Listing {
    pub const fn is_empty(&self) -> bool {
        self.objects.is_empty()
            && self.folders.is_empty()
            && self.broken_links.is_empty()
            && self.staged.is_empty()
    }
}

/// A file in a [`Folder`].
#[derive(Debug, Clone)]
pub struct Object(ObjectMeta);

impl Object {
    pub fn name(&self) -> &str {
        self.0.location.filename().unwrap_or_default()
    }

    pub const fn size_bytes(&self) -> u64 {
        self.0.size
    }

    /// When it was written, by the clock of the store.
    pub fn modified_unix_ms(&self) -> u64 {
        u64::try_from(self.0.last_modified.timestamp_millis()).unwrap_or_default()
    }
}

impl Folder {
    /// Credentials come from the variables of the provider. After `stop`, all calls fail.
    ///
    /// # Errors
    /// The directory does not exist, or a variable is not valid. No request is sent yet.
    pub fn open(location: &Location, stop: &StopToken) -> Result<Self, Error> {
        let failed = |error| Error::io("open", location, error);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self {
            runtime: Arc::new(runtime.map_err(failed)?),
            store: connect(location).map_err(|error| failed(io_error(&error)))?,
            location: location.clone(),
            stop: stop.clone(),
        })
    }

    /// Like [`Self::open`], but creates a missing directory durably. Never creates a bucket.
    pub fn create(location: &Location, stop: &StopToken) -> Result<Self, Error> {
        if let Location::Local(dir) = location {
            let created = SystemDisk.create_dir_all(dir);
            let synced = created.and_then(|()| disk::sync_ancestors(&SystemDisk, dir));
            synced.map_err(|error| Error::io("create", location, error))?;
        }
        Self::open(location, stop)
    }

    /// The path or the URL of a file, for messages.
    pub fn describe(&self, name: &str) -> String {
        format!("{}/{name}", self.location.to_string().trim_end_matches('/'))
    }

    pub fn list(&self) -> Result<Listing, Error> {
        self.list_with(None)
    }

    /// Like [`Self::list`], but fails unless it shows a file that is known to exist.
    pub fn list_with(&self, known: Option<&str>) -> Result<Listing, Error> {
        let failed = |error| Error::io("list", &self.location, error);
        let prefix = self.path("").map_err(|error| failed(io_error(&error)))?;
        let listing = self.wait(self.store.list_with_delimiter(Some(&prefix))).map_err(failed)?;
        let mut objects: Vec<_> = listing.objects.into_iter().map(Object).collect();
        if known.is_some_and(|name| !objects.iter().any(|it| it.name() == name)) {
            return Err(failed(io::Error::other(
                "a file that was just written is missing. Check the endpoint, and that no object \
                 has the name of the folder",
            )));
        }
        // Consoles create an empty object with the name of a folder.
        objects.retain(|it| it.0.location != prefix && !it.name().starts_with(PROBE_PREFIX));
        objects.sort_by(|one, other| one.name().cmp(other.name()));
        // A new file system has this directory.
        let folders = listing.common_prefixes.iter().filter_map(Path::filename);
        let folders = folders.filter(|name| *name != "lost+found").map(str::to_owned).collect();
        let mut staged = self.staged_files("").map_err(failed)?;
        staged.retain(|it| !it.to_string_lossy().contains(PROBE_PREFIX));
        Ok(Listing { objects, folders, staged, broken_links: self.broken_links().map_err(failed)? })
    }

    /// `object_store` hides them.
    fn broken_links(&self) -> io::Result<Vec<String>> {
        let Location::Local(dir) = &self.location else { return Ok(Vec::new()) };
        let mut names = Vec::new();
        for entry in dir.read_dir()? {
            let entry = entry?;
            if entry.path().is_symlink() && !entry.path().exists() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(names)
    }

    /// Writes, lists and deletes an empty file. Returns the listing that has shown it.
    pub fn probe(&self, node: &NodeName) -> Result<Listing, Error> {
        let failed = |verb, error| Error::io(verb, &self.location, error);
        let name = format!("{PROBE_PREFIX}{node}");
        let put = async { self.store.put(&self.path(&name)?, Bytes::new().into()).await };
        self.wait(put).map_err(|error| failed("write to", error))?;
        let listing = self.list_with(Some(&name));
        let delete = async { self.store.delete(&self.path(&name)?).await };
        self.wait(delete).map_err(|error| failed("delete in", error))?;
        listing
    }

    /// The file with this name, if there is one.
    pub fn find(&self, name: &str) -> Result<Option<Object>, Error> {
        let head = async {
            match self.store.head(&self.path(name)?).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found.map(Object).map(Some),
            }
        };
        self.wait(head).map_err(|error| Error::io("read", self.describe(name), error))
    }

    pub fn delete(&self, object: &Object) -> Result<(), Error> {
        let deleted = self.wait(self.store.delete(&object.0.location));
        deleted.map_err(|error| Error::io("delete", self.describe(object.name()), error))
    }

    /// Reads and checks a whole backup.
    pub fn verify(&self, object: &Object) -> Result<BackupSummary, Error> {
        let verified = backup::verify(self.read(object));
        verified.map_err(|error| Error::decoding(self.describe(object.name()), error))
    }

    /// The reader fails if the object is replaced meanwhile.
    pub(crate) fn read(&self, object: &Object) -> impl Read + use<> {
        RangeReader { folder: self.clone(), meta: object.0.clone(), end: 0, range: Bytes::new() }
    }

    pub(crate) fn path(&self, name: &str) -> object_store::Result<Path> {
        Ok(match &self.location {
            Location::Local(_) => Path::parse(name)?,
            Location::Remote { path, .. } => Path::parse(format!("{path}/{name}"))?,
        })
    }

    /// Waits for a request. The client of the store sets its deadline.
    pub(crate) fn wait<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let request = async {
            // Cancel-safe: the caller aborts its upload.
            tokio::select! {
                biased;
                () = self.stop.wait_until_requested() => Err(io::Error::other("interrupted")),
                done = request => done.map_err(|error| io_error(&error)),
            }
        };
        // object_store panics if a variable does not fit into a URL or a header.
        let run = AssertUnwindSafe(|| PanicPolicy::Unwind.call(|| self.runtime.block_on(request)));
        let advice = "cannot build the request; check the endpoint and the credentials for spaces \
                      and line breaks";
        catch_unwind(run).unwrap_or_else(|_| Err(io::Error::other(advice)))
    }
}

fn connect(location: &Location) -> object_store::Result<Arc<dyn ObjectStore>> {
    let (provider, bucket) = match location {
        Location::Local(dir) => {
            return Ok(Arc::new(LocalFileSystem::new_with_prefix(dir)?.with_fsync(true)));
        }
        Location::Remote { provider, bucket, .. } => (provider, bucket),
    };
    bitacora_security::install_crypto_provider();
    let retry = RetryConfig { retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
    Ok(match provider {
        Provider::S3 => Arc::new(
            AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry).build()?,
        ),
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

/// Keeps a failure of the disk, for the exit code. Any other error has the kind `Other`: a decoder
/// would take `UnexpectedEof` for a truncated backup.
fn io_error(error: &object_store::Error) -> io::Error {
    let mut cause: &(dyn StdError + 'static) = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    let failure = cause.downcast_ref::<io::Error>().filter(|it| disk::is_disk_failure(it));
    if let Some(code) = failure.and_then(io::Error::raw_os_error) {
        return io::Error::from_raw_os_error(code);
    }
    let (text, cause) = (error.to_string(), cause.to_string());
    let text = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
    let advice = match &text {
        text if text.contains("scheme is not allowed") => {
            ". An http:// endpoint needs AWS_ALLOW_HTTP=true, or the same variable of its provider"
        }
        text if text.contains("Invalid URI") => {
            ". The endpoint must begin with https:// or http://"
        }
        text if text.contains("169.254.169.254") => {
            ". No variable has credentials, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        }
        _ => "",
    };
    io::Error::other(without_credentials(&text) + advice)
}

/// A URL may have a password or a signature, and an XML body may repeat the session token. Of that
/// body, only the code and the message stay.
pub(crate) fn without_credentials(text: &str) -> String {
    let head = text.split('<').next().unwrap_or_default();
    let words = head.split_whitespace().take(ERROR_MAX_WORDS).map(|word| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let rest = rest.split('?').next().and_then(|it| it.rsplit('@').next());
        format!("{scheme}://{}", rest.unwrap_or_default())
    });
    let element = |tag| Some(text.split_once(tag)?.1.split('<').next()?.to_owned());
    words
        .chain(["<Code>", "<Message>"].into_iter().filter_map(element))
        .collect::<Vec<_>>()
        .join(" ")
}

struct RangeReader {
    folder: Folder,
    meta: ObjectMeta,
    /// The offset after `range`.
    end: u64,
    /// What is left of the last response.
    range: Bytes,
}

impl Read for RangeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self { folder, meta, end, range } = self;
        if range.is_empty() && *end < meta.size {
            let length = if *end == 0 { FIRST_RANGE_BYTES } else { RANGE_BYTES };
            let length = length.min(meta.size - *end);
            let options = GetOptions {
                range: Some((*end..*end + length).into()),
                if_match: meta.e_tag.clone(),
                ..GetOptions::default()
            };
            let get = async { folder.store.get_opts(&meta.location, options).await?.bytes().await };
            let bytes = folder.wait(get)?;
            if bytes.len() as u64 != length {
                return Err(io::Error::other("the response is incomplete"));
            }
            (*range, *end) = (bytes, *end + length);
        }
        range.reader().read(buffer)
    }
}
