//! Turns actions into requests, and responses into outcomes.
//!
//! A response that docs/reference/api.md does not define proves nothing: the outcome of a write is
//! then unknown.

use bitacora_checker::{Action, Change, Condition, Consistency, Outcome};
use bitacora_client::tools::{RawResponse, key_path};
use bitacora_client::{Method, Request, TransportError};
use bitacora_types::Key;

/// The request for an action on one key. `None` if there is no request for it.
pub(super) fn build_request(action: &Action) -> Option<Request> {
    let path = |key: &str| key_path(key.parse::<Key>().ok()?.as_bytes());
    Some(match action {
        Action::Get { key, consistency } => {
            let stale = (*consistency == Consistency::Stale).then_some("stale");
            Request::new(Method::GET, path(key)?).query("consistency", stale)
        }
        Action::Change(Change::Put {
            key,
            value,
            condition,
        }) => {
            let put = Request::new(Method::PUT, path(key)?).body(value.clone());
            with_condition(put, *condition)
        }
        Action::Change(Change::Delete { key, condition }) => {
            with_condition(Request::new(Method::DELETE, path(key)?), *condition)
        }
        Action::Change(Change::Write { .. }) => return None,
    })
}

fn with_condition(base: Request, condition: Condition) -> Request {
    let Some((name, value)) = condition.header() else {
        return base;
    };
    base.header(name, Some(value))
}

/// The outcome that a response proves. An error if a successful response lacks what the verdict
/// needs.
pub(super) fn classify_response(
    action: &Action,
    reply: &Result<RawResponse, TransportError>,
) -> Result<Outcome, String> {
    let reply = match reply {
        Ok(reply) => reply,
        // Nothing was sent.
        Err(error) if !error.sent => return Ok(Outcome::NotApplied),
        Err(_) => return Ok(Outcome::Unknown),
    };
    Outcome::from_response(action, reply.status, |name| reply.header(name), &reply.body)
        .ok_or_else(|| "a successful response lacks its index or ETag".to_owned())
}

#[cfg(test)]
mod tests {
    use bitacora_checker::VersionedValue;
    use reqwest::header::{HeaderName, HeaderValue};

    use super::*;

    fn raw_response(
        status: u16,
        headers: &[(&'static str, &'static str)],
        body: &str,
    ) -> RawResponse {
        let header = |&(name, value): &(_, _)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        };
        let headers = headers.iter().map(header).collect();
        RawResponse {
            status,
            headers,
            body: body.to_owned().into(),
        }
    }

    fn put(condition: Condition) -> Action {
        Action::Change(Change::Put {
            key: "a/b".into(),
            value: "v".into(),
            condition,
        })
    }

    fn get() -> Action {
        Action::Get {
            key: "a/b".into(),
            consistency: Consistency::Stale,
        }
    }

    fn classify(action: &Action, reply: RawResponse) -> Outcome {
        classify_response(action, &Ok(reply)).unwrap()
    }

    #[test]
    fn request_matches_action() {
        let put = build_request(&put(Condition::ModifiedAt(42))).unwrap();
        assert_eq!(put.target(), "/v1/kv/a/b");
        assert_eq!(put.headers, [("If-Match", "\"42\"".to_owned())]);
        let get = build_request(&get()).unwrap();
        assert_eq!(get.target(), "/v1/kv/a/b?consistency=stale");
    }

    #[test]
    fn only_documented_responses_give_a_definite_outcome() {
        let of =
            |status, body: &str| classify(&put(Condition::Absent), raw_response(status, &[], body));
        let done = Outcome::Changed {
            index: 4,
            term: 2,
            existed: Some(false),
        };
        assert_eq!(of(200, r#"{"index":4,"term":2,"created":true}"#), done);
        let failed = r#"{"code":"precondition_failed","outcome":"not_applied","actual":7}"#;
        assert_eq!(
            of(412, failed),
            Outcome::PreconditionFailed { actual: Some(7) }
        );
        let absent = r#"{"code":"precondition_failed","outcome":"not_applied","actual":null}"#;
        assert_eq!(
            of(412, absent),
            Outcome::PreconditionFailed { actual: None }
        );
        let without_actual = r#"{"code":"precondition_failed","outcome":"not_applied"}"#;
        assert_eq!(of(412, without_actual), Outcome::NotApplied);
        assert_eq!(
            of(503, r#"{"code":"x","outcome":"not_applied"}"#),
            Outcome::NotApplied
        );
        assert_eq!(
            of(504, r#"{"code":"timeout","outcome":"unknown"}"#),
            Outcome::Unknown
        );
        assert_eq!(of(502, "<html>"), Outcome::Unknown);
        assert_eq!(of(400, ""), Outcome::Unknown);
    }

    #[test]
    fn a_read_needs_its_index_and_the_version_that_it_saw() {
        let headers = [("bitacora-index", "9"), ("etag", "\"7\"")];
        let found = Some(VersionedValue {
            value: "v".into(),
            modify_index: 7,
        });
        let reply = raw_response(200, &headers, "v");
        assert_eq!(classify(&get(), reply), Outcome::Read { index: 9, found });
        let missing = r#"{"code":"key_not_found"}"#;
        let reply = raw_response(404, &headers, missing);
        assert_eq!(
            classify(&get(), reply),
            Outcome::Read {
                index: 9,
                found: None
            }
        );
        assert_eq!(
            classify(&get(), raw_response(404, &headers, "x")),
            Outcome::Unknown
        );
        assert!(classify_response(&get(), &Ok(raw_response(200, &[], "v"))).is_err());
    }

    #[test]
    fn unsent_is_not_applied_and_lost_response_is_unknown() {
        let of = |sent| {
            let lost = Err(TransportError {
                sent,
                ..TransportError::not_sent("reset")
            });
            classify_response(&put(Condition::None), &lost).unwrap()
        };
        assert_eq!(
            (of(false), of(true)),
            (Outcome::NotApplied, Outcome::Unknown)
        );
    }
}
