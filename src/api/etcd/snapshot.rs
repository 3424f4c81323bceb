//! `Maintenance/Snapshot`: the state as a file that etcd restores.

use std::io::{self, BufWriter, Write};

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use bitacora_etcd_snapshot::Export;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::time::Instant;

use super::call::Call;
use super::encoding::Encoding;
use super::grpc::ok_trailers;
use super::proto::{Empty, ResponseHeader, SnapshotResponse};
use super::reply::Reply;
use super::status::Status;
use crate::api::service::transfer::{Aborted, ChunkSender, Transfer};
use crate::store::{CORRUPT_BACKUP_ADVICE, Consistency, Content, STREAM_READ_TIMEOUT};

/// Maximum bytes of the file in one response.
const BLOB_MAX_BYTES: usize = 256 << 10;

/// Streams a snapshot file that has every acknowledged write.
pub(super) async fn snapshot(call: Call, _: Empty) -> Result<Reply<SnapshotResponse>, Status> {
    let Call { app, encoding, .. } = call.clone();
    let transfer = Transfer::admit(&app, &call.access, &call.budget).await?;
    call.read_barrier().await?;
    app.store.check_undisputed()?;
    // This fails on a node that has not received the data of its cluster yet.
    let estimated_bytes = app.store.backup(Content::Keys)?.header.estimated_bytes();
    let view = app.store.state_view(Consistency::Stale).value;
    let applied = view.applied().map(|at| at.index).unwrap_or_default();
    let deadline = Instant::now() + STREAM_READ_TIMEOUT;
    let export = app
        .store
        .run_blocking(&call.budget, deadline, |_| Export::new(view))
        .await?;
    let memory = call.budget.acquire(export.memory_bytes())?;
    let header = Some(call.header_at(export.revision()));

    let frames = transfer.start(applied, estimated_bytes, true, move |sender| {
        let _memory = memory;
        let written = export.write(|remaining_bytes| {
            let responses = Responses {
                sender: &mut *sender,
                encoding,
                header,
                remaining_bytes,
            };
            BufWriter::with_capacity(BLOB_MAX_BYTES, responses)
        });
        // A broken pipe means that the client has disconnected or reads too slowly.
        if let Err(error) = &written
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            tracing::error!(event = "backup_failed", %error, "{CORRUPT_BACKUP_ADVICE}");
        }
        written.map_err(|_| Aborted)?;
        match encoding {
            Encoding::Grpc => sender.send(Frame::trailers(ok_trailers())),
            Encoding::Json => Ok(()),
        }
    });
    let body = Body::new(StreamBody::new(frames));
    Ok(Reply::Encoded(
        ([(CONTENT_TYPE, encoding.content_type())], body).into_response(),
    ))
}

/// Sends what is written to it as responses.
struct Responses<'a> {
    sender: &'a mut ChunkSender<Frame<Bytes>>,
    encoding: Encoding,
    /// For the first response.
    header: Option<ResponseHeader>,
    remaining_bytes: u64,
}

impl Write for Responses<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let blob = bytes.get(..BLOB_MAX_BYTES).unwrap_or(bytes).to_vec();
        let length = blob.len();
        self.remaining_bytes = self.remaining_bytes.saturating_sub(length as u64);
        let response = SnapshotResponse {
            header: self.header.take(),
            remaining_bytes: self.remaining_bytes,
            blob,
        };
        let frame = Frame::data(self.encoding.encode_stream_item(&response));
        self.sender
            .send(frame)
            .map_err(|Aborted| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
