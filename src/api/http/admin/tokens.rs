//! Tokens: `POST`, `GET` and `DELETE /v1/tokens`, and `GET /v1/token`.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use tokio::time::Instant;

use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::fields::given;
use crate::api::common::forward::{self, Served};
use crate::api::common::params::{self, Params};
use crate::api::common::{body, receipt};
use crate::api::http::data::leases;
use crate::api::http::data::put::{self, WriteKind};
use crate::command::{Command, NewToken, Outcome, TokenChange, TokenOutcome};
use crate::security::token::TokenText;
use crate::store::{Consistency, ErrorCode, Token, WriteOutcome};
use crate::types::{Prefix, Rights, TokenId, TokenName, parse_duration};

/// How long a token is valid if its creator does not say it.
const TTL_DEFAULT: Duration = Duration::from_hours(90 * 24);
/// Path prefix of the tokens.
const TOKENS: &str = "/v1/tokens/";

/// What an administrator sends.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    name: String,
    #[serde(default)]
    read: Vec<Written>,
    #[serde(default)]
    write: Vec<Written>,
    #[serde(default)]
    metrics: bool,
    #[serde(default)]
    admin: bool,
    ttl: Option<String>,
}

/// A prefix of keys. Only text can be written as text.
#[derive(Deserialize)]
#[serde(untagged)]
enum Written {
    Text(String),
    Bytes { base64: String },
}

impl Written {
    fn read(self) -> Result<Prefix, ApiError> {
        match self {
            Self::Text(text) => Ok(text.into_bytes().into()),
            Self::Bytes { base64 } => STANDARD.decode(&base64).map(Prefix::from).map_err(|why| {
                let detail = format!("the prefix {base64:?} is not valid base64: {why}");
                ApiError::new(ErrorCode::BadJson, detail)
            }),
        }
    }

    fn write(prefix: &Prefix) -> Json {
        match std::str::from_utf8(prefix) {
            Ok(text) => json!(text),
            Err(_) => json!({"base64": STANDARD.encode(prefix)}),
        }
    }
}

/// `POST /v1/tokens`.
pub(crate) async fn create(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let mut created = None;
    let build = |head: &Parts, body: Bytes, _: &mut Params| {
        params::no_precondition(&head.headers)?;
        let why = "not possible here: a token is shown only once. If the answer is lost, revoke \
                   the token and create it again";
        params::no_write_id(&head.headers, why)?;
        let (new, text) = build(&app, &body)?;
        created = Some((new.clone(), text));
        Ok(Command::Token(TokenChange::Create(new)))
    };
    let done = put::perform_write(&app, WriteKind::default(), request, build).await;
    let done = match done.map_err(ApiError::of_write)? {
        Served::Here(done) => done,
        Served::Elsewhere(response) => return Ok(response),
    };
    let refused =
        |code, detail: &str| Err(ApiError::new(code, detail).outcome(WriteOutcome::NotApplied));
    match (&done.outcome, created) {
        (Outcome::Token(TokenOutcome::Done), Some((new, text))) => {
            let mut document = describe(&new.name, &new.rights, new.expires_unix_ms);
            document.insert("token".to_owned(), json!(text.as_str()));
            document.insert("index".to_owned(), json!(done.position.index.get()));
            Ok(receipt::json(Json::Object(document).to_string()))
        }
        (Outcome::Token(TokenOutcome::TooMany), _) => refused(
            ErrorCode::ChangeRefused,
            "there are 10,000 tokens, and cannot be more; revoke some",
        ),
        _ => refused(
            ErrorCode::TokenExists,
            "a token has this name already; use another name, or revoke that token first",
        ),
    }
}

fn build(app: &App, body: &Bytes) -> Result<(NewToken, TokenText), ApiError> {
    let example = "{\"name\":\"ci\",\"write\":[\"app/\"]}";
    let Wanted { name, read, write, metrics, admin, ttl } = body::object(body, example)?;
    let prefixes = |written: Vec<Written>| -> Result<Vec<Prefix>, ApiError> {
        written.into_iter().map(Written::read).collect()
    };
    let rights = Rights { read: prefixes(read)?, write: prefixes(write)?, metrics, admin };
    if rights == Rights::default() {
        let detail = format!("the token would have no right; give it one, as in {example}");
        return Err(ApiError::new(ErrorCode::BadJson, detail));
    }
    let ttl = ttl.map(|ttl| parse_duration(&ttl)).transpose()?;
    let ttl_ms = params::check_ttl(ttl.unwrap_or(TTL_DEFAULT))?;
    // A moment after an election, the leader does not know the other clocks yet.
    let agreed_ms = Some(app.store.agreed_wall_unix_ms()).filter(|agreed_ms| *agreed_ms > 0);
    let now_ms = agreed_ms.unwrap_or_else(|| app.store.wall_unix_ms());
    let id = app.store.new_lease_id().get();
    let text = TokenText::generate(id)
        .map_err(|why| ApiError::new(ErrorCode::Internal, why.to_string()))?;
    let new = NewToken {
        id: TokenId::new(id),
        name: name.parse()?,
        hash: text.hash(),
        rights: rights.checked()?,
        expires_unix_ms: now_ms.saturating_add(ttl_ms),
    };
    Ok((new, text))
}

fn describe(name: &TokenName, rights: &Rights, expires_unix_ms: u64) -> Map<String, Json> {
    let prefixes = |prefixes: &[Prefix]| prefixes.iter().map(Written::write).collect::<Json>();
    given(json!({
        "name": name.as_str(),
        "read": prefixes(&rights.read),
        "write": prefixes(&rights.write),
        "metrics": rights.metrics,
        "admin": rights.admin,
        "expires_ms": expires_unix_ms,
    }))
}

fn show(token: &Token) -> Json {
    let mut document = describe(&token.name, &token.rights, token.expires_unix_ms);
    document.insert("created_index".to_owned(), json!(token.created.get()));
    Json::Object(document)
}

/// `GET /v1/tokens`.
pub(crate) async fn list(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let find = |()| {
        let tokens = app.store.tokens();
        Ok(json!({"tokens": tokens.iter().map(|token| show(token)).collect::<Json>()}))
    };
    leases::lead(&app, &head, leases::ONE, |_| Ok(()), find).await
}

/// `GET /v1/token`.
pub(crate) async fn own(State(app): State<App>, head: Parts) -> Response {
    let document = match Access::of(&app, &head.extensions) {
        Access::Of(_, token) => show(&token),
        Access::Admin(_) => json!({"name": TokenName::admin().as_str(), "admin": true}),
        Access::Free | Access::None | Access::Node(_) => json!({"name": null, "admin": true}),
    };
    receipt::json(document.to_string())
}

/// `DELETE /v1/tokens/{name}`.
pub(crate) async fn revoke(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let name: TokenName = params::rest(&head.uri, TOKENS).parse()?;
    let why = "not possible here: if the answer is lost, GET /v1/tokens shows whether the token is \
               still there";
    params::no_write_id(&head.headers, why)?;
    let mut params = Params::parse(&head.uri)?;
    let until = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    params.finish(leases::ONE)?;
    let routed = forward::Request::new(&head, Bytes::new(), until, may_forward);
    let by = Access::of(&app, &head.extensions).by();
    let revoke = async || {
        app.store.prepare(Consistency::Linearizable, until).await?;
        app.store.revoke_token(&name, by.clone(), until).await
    };
    match forward::on_leader(&app, &routed, revoke).await.map_err(ApiError::of_write)? {
        Served::Elsewhere(response) => Ok(response),
        Served::Here(index) => {
            let document = json!({"name": name.as_str(), "index": index.get()});
            Ok(receipt::json(document.to_string()))
        }
    }
}
