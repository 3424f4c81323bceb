//! The high-level API: keys, transactions, the log, watches and locks.

use bytes::Bytes;
use serde::Serialize;

use crate::client::{Client, Method};
use crate::error::Error;
use crate::feed::{Feed, ResumableStream};
use crate::lock::Lock;
use crate::request::{Request, key_path};
use bitacora_api_types::{
    ChangeOp, ErrorCode, Item, KeyChange, LogEvent, PAGE_MAX, Page, Receipt, WatchEvent,
};

impl Client {
    /// The value of a key; `None` if there is no such key. Sees every write acknowledged before.
    ///
    /// # Errors
    /// Fails like [`Client::send`], and with [`Error::NotSent`] for the keys `.` and `..`.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let request = Request::new(Method::GET, path(key)?).timeout(self.timeout);
        match self.send(&request).await {
            Ok(response) => Ok(Some(response.body)),
            Err(Error::Refused { problem, .. }) if problem.code == ErrorCode::KeyNotFound => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Sets a key.
    ///
    /// # Errors
    /// Fails like [`Client::send`], and with [`Error::NotSent`] for the keys `.` and `..`.
    /// [`Error::outcome`] says whether the write happened.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Receipt, Error> {
        let value = Bytes::copy_from_slice(value.as_ref());
        let request = Request::new(Method::PUT, path(key)?)
            .timeout(self.timeout)
            .body(value);
        self.send(&request).await?.json()
    }

    /// Deletes a key, if it exists. The receipt says whether it did.
    ///
    /// # Errors
    /// Fails like [`Client::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Receipt, Error> {
        let request = Request::new(Method::DELETE, path(key)?).timeout(self.timeout);
        self.send(&request).await?.json()
    }

    /// All keys with a prefix and their values, in order, as they were at one index.
    ///
    /// # Errors
    /// Fails like [`Client::send`] if a page cannot be read.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Item>, Error> {
        let mut items = Vec::new();
        let mut cursor = None;
        let mut at = None;
        loop {
            let request = Request::new(Method::GET, "/v1/kv")
                .query("prefix", Some(prefix))
                .query("limit", Some(PAGE_MAX))
                .query("cursor", cursor)
                .query("at", at)
                .timeout(self.timeout);
            let page: Page = self.send(&request).await?.json()?;
            items.extend(page.items);
            at = page.index;
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(items);
            }
        }
    }

    /// Appends one entry to the log, which sets each field of a JSON object as a key.
    ///
    /// # Errors
    /// Fails like [`Client::send`], and with [`Error::NotSent`] if `object` cannot be serialized.
    /// [`Error::outcome`] says whether the write happened.
    pub async fn write(&self, object: &impl Serialize) -> Result<Receipt, Error> {
        self.post("/write", object).await
    }

    /// Changes several keys together, if conditions hold:
    /// `{"if":[{"key":"a","value":"1"}],"then":[{"key":"a","value":"2"}]}`.
    ///
    /// # Errors
    /// Fails like [`Client::write`]. A condition that does not hold is not an error: the receipt
    /// reports it.
    pub async fn txn(&self, transaction: &impl Serialize) -> Result<Receipt, Error> {
        self.post("/v1/txn", transaction).await
    }

    async fn post(&self, path: &str, document: &impl Serialize) -> Result<Receipt, Error> {
        let body = serde_json::to_vec(document)
            .map_err(|error| Error::NotSent(format!("cannot serialize to JSON: {error}")))?;
        let request = Request::new(Method::POST, path)
            .header("Content-Type", Some("application/json"))
            .timeout(self.timeout)
            .body(body);
        self.send(&request).await?.json()
    }

    /// Follows the records of a prefix from index `from` on; the empty prefix also has the records
    /// without keys. A consumer stores the index of each event together with its effect, and
    /// continues after it. If that record is no longer retained, the feed fails with the code
    /// `compacted`.
    pub fn log(&self, prefix: &str, from: u64) -> Feed<LogEvent> {
        let request = Request::new(Method::GET, "/v1/log")
            .query("prefix", Some(prefix))
            .query("follow", Some(true));
        Feed::new(
            ResumableStream::new(self.clone(), request, Some(from)),
            parse_event,
        )
    }

    /// Reverts the write with this index.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with the code `undo_refused` if one of its keys has changed
    /// since. Otherwise it fails like [`Client::send`].
    pub async fn undo(&self, index: u64) -> Result<Receipt, Error> {
        let request = Request::new(Method::POST, format!("/v1/log/{index}/undo"));
        self.send(&request.timeout(self.timeout)).await?.json()
    }

    /// Watches a prefix: yields each existing key as a `put`, then every change.
    pub fn watch(&self, prefix: &str) -> Feed<KeyChange> {
        let request = Request::new(Method::GET, "/v1/watch")
            .query("prefix", Some(prefix))
            .query("state", Some(true));
        Feed::new(
            ResumableStream::new(self.clone(), request, None),
            parse_changes,
        )
    }

    /// A lock. [`Lock::run`] waits for it.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] for the names `.` and `..`, which cannot be in a URL.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, Error> {
        let lock_path = path(name)?.replacen("/kv/", "/locks/", 1);
        Ok(Lock::new(self.clone(), lock_path))
    }
}

fn path(key: impl AsRef<[u8]>) -> Result<String, Error> {
    let reason = "the keys . and .. cannot be in a URL; a transaction can set them";
    key_path(key).ok_or_else(|| Error::NotSent(reason.to_owned()))
}

fn parse_event(line: &[u8]) -> serde_json::Result<Vec<LogEvent>> {
    Ok(vec![serde_json::from_slice(line)?])
}

/// The changes in a line of a watch. Each key of the initial state becomes a put at the index of
/// its last change.
fn parse_changes(line: &[u8]) -> serde_json::Result<Vec<KeyChange>> {
    let WatchEvent {
        index,
        time_ms,
        author,
        state,
        changes,
        ..
    } = serde_json::from_slice(line)?;
    let state = state.into_iter().flatten().map(|item| {
        let index = item.modify_index;
        KeyChange {
            index,
            op: ChangeOp::Put,
            item,
            ..KeyChange::default()
        }
    });
    let changes = changes.into_iter().map(|change| KeyChange {
        index,
        time_ms,
        author: author.clone(),
        ..change
    });
    Ok(state.chain(changes).collect())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::Router;
    use axum::http::Uri;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn all_pages_of_a_list_are_at_the_index_of_the_first() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([node.local_addr().unwrap()], Duration::from_mins(1)).unwrap();
        let page = async |uri: Uri| {
            let query = uri.query().unwrap();
            let body = if !query.contains("cursor=b") {
                r#"{"items":[{"key":"a","value":"old"}],"next_cursor":"b","index":7}"#
            } else if query.contains("at=7") {
                r#"{"items":[{"key":"b","value":"old"}],"index":7}"#
            } else {
                r#"{"items":[{"key":"b","value":"new"}],"index":8}"#
            };
            ([("bitacora-node", "node1")], body)
        };
        let node = axum::serve(node, Router::new().fallback(page));
        let items = tokio::select! {
            items = client.list("") => items.unwrap(),
            _ = async { node.await } => panic!("the node ended"),
        };
        let values: Vec<_> = items.into_iter().filter_map(|item| item.value).collect();
        assert_eq!(values, ["old", "old"]);
    }

    #[test]
    fn a_watch_gives_one_change_after_the_other_each_with_its_index() {
        let text = |change: KeyChange| {
            let KeyChange {
                index, op, item, ..
            } = change;
            format!(
                "{} {op} {} {}",
                index.unwrap(),
                item.key,
                item.value.unwrap_or_default()
            )
        };
        let seen = |line: &str| -> Vec<String> {
            parse_changes(line.as_bytes())
                .unwrap()
                .into_iter()
                .map(text)
                .collect()
        };
        assert_eq!(
            seen(r#"{"state":[{"key":"a","value":"1","modify_index":7}]}"#),
            ["7 put a 1"]
        );
        let line = r#"{"index":9,"time_ms":5,"changes":[{"op":"put","key":"b","value":"2"},
            {"op":"delete","key":"a"}]}"#;
        assert_eq!(seen(line), ["9 put b 2", "9 delete a "]);
        assert!(
            seen(r#"{"index":12,"staleness_ms":3}"#).is_empty(),
            "a bookmark"
        );
    }

    #[test]
    fn requests_can_be_sent_from_tasks_on_several_threads() {
        fn assert_send(_: impl Send) {}
        let kv = Client::connect().unwrap();
        assert_send(kv.put("a", "1"));
        assert_send(kv.list("a"));
        assert_send(kv.watch("a").next());
        assert_send(kv.lock("a").unwrap().run(async |_| ()));
    }
}
