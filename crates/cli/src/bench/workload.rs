//! The requests of a bench.

use std::io::Write;

use bitacora_client::Credentials;
use bitacora_os::random::Random;
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use serde_json::json;

use super::options::{BenchArgs, Op};
use crate::error::CliError;

/// The target size of one write before the run, far below the server's limit for a body.
const PREFILL_BODY_BYTES: usize = 256 << 10;
/// The largest number of keys in such a write.
const PREFILL_KEYS_MAX: usize = 500;
/// An upper bound for the JSON of one key, without its value.
const PREFILL_KEY_OVERHEAD_BYTES: usize = 64;

/// What all requests of a run have in common.
#[derive(Debug)]
pub struct Workload {
    /// The options of the run.
    pub args: BenchArgs,
    /// The credentials sent with each request.
    pub credentials: Credentials,
    /// The value that all writes set.
    value: String,
}

/// Whether a request reads or changes keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// One request.
#[derive(Debug, Clone, Copy)]
pub struct RequestSpec {
    /// Whether it changes keys.
    pub access: Access,
    /// The number of the key; with several keys, that of the first one.
    pub key: u64,
}

impl Workload {
    /// Checks the options.
    ///
    /// # Errors
    /// Returns [`CliError::Usage`] if a request needs more keys than there are.
    pub fn new(args: &BenchArgs) -> Result<Self, CliError> {
        let keys_per_request = args.keys_per_request();
        let keys = args.keys;
        if u64::from(keys_per_request) > keys {
            return Err(CliError::Usage(format!(
                "each request sets {keys_per_request} different keys, but there are only {keys}: \
                 raise --keys"
            )));
        }
        let value = "x".repeat(args.value_size as usize);
        Ok(Self {
            args: args.clone(),
            credentials: Credentials::default(),
            value,
        })
    }

    /// A request for a random key.
    pub fn random_spec(&self, random: &Random) -> RequestSpec {
        let access = match self.args.op {
            Op::Get => Access::Read,
            Op::Mixed if random.next_u64() % 100 < u64::from(self.args.reads) => Access::Read,
            Op::Mixed | Op::Put | Op::Write | Op::Txn => Access::Write,
        };
        RequestSpec {
            access,
            key: random.next_u64() % self.args.keys,
        }
    }

    /// Builds a request.
    ///
    /// # Errors
    /// Fails if an option or the token has characters that HTTP forbids.
    pub fn build_request(
        &self,
        host: &str,
        spec: RequestSpec,
    ) -> Result<Request<Vec<u8>>, CliError> {
        let RequestSpec { access, key } = spec;
        let query = match (access, &self.args.acks, self.args.consistency) {
            (Access::Write, Some(acks), _) => format!("?acks={acks}"),
            (Access::Read, _, Some(consistency)) => {
                format!("?consistency={}", consistency.as_str())
            }
            _ => String::new(),
        };
        let mut body = Vec::new();
        let mut head = match self.args.op {
            Op::Write => {
                self.append_object(&mut body, self.keys_from(key));
                Request::post(format!("/write{query}")).header(CONTENT_TYPE, "application/json")
            }
            Op::Txn => {
                let put = |key| json!({"key": format!("bench-{key:08}"), "value": self.value});
                let then: Vec<_> = self.keys_from(key).map(put).collect();
                body = json!({"then": then}).to_string().into_bytes();
                Request::post(format!("/v1/txn{query}")).header(CONTENT_TYPE, "application/json")
            }
            _ if access == Access::Write => {
                body.extend_from_slice(self.value.as_bytes());
                // hyper would omit a length of 0.
                Request::put(format!("/v1/kv/bench-{key:08}{query}"))
                    .header(CONTENT_LENGTH, body.len())
            }
            _ => Request::get(format!("/v1/kv/bench-{key:08}{query}")),
        };
        if let Some(token) = &self.credentials.token {
            head = head.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        let request = head.header(HOST, host).body(body);
        request.map_err(|error| CliError::Other(format!("cannot build a request: {error}")))
    }

    /// Appends a JSON object that sets these keys.
    fn append_object(&self, out: &mut Vec<u8>, keys: impl Iterator<Item = u64>) {
        let mut separator = '{';
        for key in keys {
            let _ = write!(out, "{separator}\"bench-{key:08}\":\"{}\"", self.value);
            separator = ',';
        }
        out.push(b'}');
    }

    /// The keys of a request. All are different.
    fn keys_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let keys = self.args.keys;
        (0..u64::from(self.args.keys_per_request()))
            .map(move |offset| first.wrapping_add(offset) % keys)
    }

    /// The bodies of the writes that set every key once before the run, so that reads find a value.
    pub fn prefill_bodies(&self) -> impl Iterator<Item = Vec<u8>> {
        let bytes_per_key = self.value.len() + PREFILL_KEY_OVERHEAD_BYTES;
        let batch = (PREFILL_BODY_BYTES / bytes_per_key).clamp(1, PREFILL_KEYS_MAX);
        let keys = self.args.keys;
        (0..keys).step_by(batch).map(move |first| {
            let mut body = Vec::new();
            self.append_object(&mut body, (first..keys).take(batch));
            body
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::tests::args;
    use serde_json::{Value as Json, json};

    const OPTIONS: &str = "--keys 10 --value-size 8 --pairs 2 --acks all --consistency stale";

    fn load(op: Op, options: &str) -> Workload {
        Workload::new(&BenchArgs {
            op,
            ..args(options)
        })
        .unwrap()
    }

    /// The method with the URI, and the body.
    fn request(op: Op) -> [String; 2] {
        let spec = RequestSpec {
            access: if op == Op::Get {
                Access::Read
            } else {
                Access::Write
            },
            key: 9,
        };
        let (head, body) = load(op, OPTIONS)
            .build_request("h:1", spec)
            .unwrap()
            .into_parts();
        assert_eq!(head.headers[HOST], "h:1");
        [
            format!("{} {}", head.method, head.uri),
            String::from_utf8(body).unwrap(),
        ]
    }

    #[test]
    fn each_op_builds_the_documented_request() {
        assert_eq!(
            request(Op::Put),
            ["PUT /v1/kv/bench-00000009?acks=all", "xxxxxxxx"]
        );
        assert_eq!(
            request(Op::Get),
            ["GET /v1/kv/bench-00000009?consistency=stale", ""]
        );
        let [head, body] = &request(Op::Write);
        assert_eq!(head, "POST /write?acks=all");
        let object: Json = serde_json::from_str(body).unwrap();
        assert_eq!(
            object,
            json!({"bench-00000009": "xxxxxxxx", "bench-00000000": "xxxxxxxx"})
        );
    }

    #[test]
    fn a_transaction_has_no_key_twice() {
        let [head, body] = request(Op::Txn);
        assert_eq!(head, "POST /v1/txn?acks=all");
        let then = ["bench-00000009", "bench-00000000"]
            .map(|key| json!({"key": key, "value": "xxxxxxxx"}));
        assert_eq!(body, json!({"then": then}).to_string());
    }

    #[test]
    fn mixed_workload_honors_read_percentage() {
        let mixed = load(Op::Mixed, "--reads 90");
        let random = Random::from_seed(7);
        let reads = (0..10_000)
            .map(|_| mixed.random_spec(&random))
            .filter(|spec| spec.access == Access::Read)
            .count();
        assert!((8_800..9_200).contains(&reads), "{reads}");
    }

    #[test]
    fn prefill_sets_every_key_once() {
        let big = load(Op::Get, "--keys 1234 --value-size 256");
        let mut keys = Vec::new();
        for body in big.prefill_bodies() {
            let object: serde_json::Map<String, Json> = serde_json::from_slice(&body).unwrap();
            assert!(
                object
                    .values()
                    .all(|value| value.as_str().unwrap().len() == 256)
            );
            keys.extend(object.into_iter().map(|(key, _)| key));
        }
        keys.sort();
        assert_eq!(
            keys,
            (0..1_234)
                .map(|n| format!("bench-{n:08}"))
                .collect::<Vec<_>>()
        );
    }
}
