//! Tokens: the routes below `/v1/tokens`, and `GET /v1/token`.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bitacora_api::{
    self as api, CreatedToken, Renewal, RenewedToken, RevokedToken, Rotation, TokenPrefix, Tokens,
};
use bitacora_security::token::TokenText;
use bitacora_state::command::{Command, NewToken, Outcome, TokenChange, TokenOutcome};
use bitacora_types::{Prefix, Rights, TokenId, TokenName, parse_duration, whole_ms};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::fields::to_json;
use crate::api::common::forward::{self, Served};
use crate::api::common::params::{self, Params};
use crate::api::common::{body, receipt};
use crate::api::http::data::leases;
use crate::api::http::data::put;
use crate::store::{ErrorCode, Store, StoreError, Token, WriteOptions};

/// The default lifetime of a token.
const TTL_DEFAULT: Duration = Duration::from_hours(90 * 24);
/// The default time for which a token stays valid after its rotation.
const GRACE_DEFAULT: Duration = Duration::from_hours(24);
/// Path prefix of the tokens.
const TOKENS_PREFIX: &str = "/v1/tokens/";

fn parse_prefix(prefix: TokenPrefix) -> Result<Prefix, ApiError> {
    match prefix {
        TokenPrefix::Text(text) => Ok(text.into_bytes().into()),
        TokenPrefix::Bytes { base64 } => {
            STANDARD.decode(&base64).map(Prefix::from).map_err(|why| {
                let detail = format!("the prefix {base64:?} is not valid base64: {why}");
                ApiError::new(ErrorCode::BadJson, detail)
            })
        }
    }
}

fn prefix_json(prefix: &Prefix) -> TokenPrefix {
    match std::str::from_utf8(prefix) {
        Ok(text) => TokenPrefix::Text(text.to_owned()),
        Err(_) => TokenPrefix::Bytes { base64: STANDARD.encode(prefix) },
    }
}

/// `POST /v1/tokens`. Only the leader knows the time on which a majority agrees.
pub(crate) async fn create(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let app = &app;
    let (head, body) = request.into_parts();
    params::refuse_precondition(&head.headers)?;
    let why = "not possible here: a token is shown only once. If the response is lost, revoke the \
               token and create it again";
    params::refuse_idempotency_key(&head.headers, why)?;
    let mut params = Params::parse(&head.uri)?;
    let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    let (acks, may_forward) = (params.acks()?, params.flag("forward", true)?);
    params.refuse_unknown(params::WRITE)?;
    let body = body::read(body, &head, app, deadline).await?;
    let (new, text) = build(app, &body)?;
    let command = Command::Token(TokenChange::Create(new.clone()));
    let options = WriteOptions { acks, ..put::write_options(app, &head, deadline) };
    let routed = forward::Request::new(&head, body, deadline, may_forward);
    let done = match forward::serve_or_forward(app, &routed, || app.store.write(&command, &options))
        .await?
    {
        Served::Local(done) => done,
        Served::Forwarded(response) => return Ok(response),
    };
    let Outcome::Token(outcome) = done.outcome else {
        return Err(ApiError::new(ErrorCode::Internal, "the token has an unexpected outcome"));
    };
    check_outcome(outcome, &new.name)?;
    Ok(receipt::json_response(to_json(&created(&new, &text, done.position.index.get()))))
}

fn check_outcome(outcome: TokenOutcome, name: &TokenName) -> Result<(), ApiError> {
    let refused = |code, detail: &str| Err(ApiError::new(code, detail));
    match outcome {
        TokenOutcome::Applied => Ok(()),
        TokenOutcome::NotFound => Err(StoreError::NoSuchToken(name.clone()).into()),
        TokenOutcome::TooMany => refused(
            ErrorCode::ChangeRefused,
            "there are 10,000 tokens, and cannot be more; revoke some",
        ),
        TokenOutcome::Exists => refused(
            ErrorCode::TokenExists,
            "a token has this name already; use another name, or renew or rotate that token",
        ),
    }
}

fn created(new: &NewToken, text: &TokenText, index: u64) -> CreatedToken {
    let details = describe(new.name.as_str(), &new.rights, new.expiry.unix_ms);
    CreatedToken { details, token: text.as_str().to_owned(), index }
}

fn build(app: &App, body: &Bytes) -> Result<(NewToken, TokenText), ApiError> {
    let example = "{\"name\":\"ci\",\"write\":[\"app/\"]}";
    let api::NewToken { name, read, write, metrics, admin, ttl } =
        body::parse_json_object(body, example)?;
    let prefixes = |written: Vec<TokenPrefix>| -> Result<Vec<Prefix>, ApiError> {
        written.into_iter().map(parse_prefix).collect()
    };
    let rights = Rights { read: prefixes(read)?, write: prefixes(write)?, metrics, admin };
    if rights == Rights::default() {
        let detail = format!("the token would have no right; give it one, as in {example}");
        return Err(ApiError::new(ErrorCode::BadJson, detail));
    }
    if matches!(name.as_str(), "." | "..") {
        let detail = "a URL cannot name this token, so it could not be revoked; use another name";
        return Err(ApiError::new(ErrorCode::BadParameter, detail));
    }
    let ttl_ms = parse_ttl_ms(ttl)?.unwrap_or(whole_ms(TTL_DEFAULT));
    Ok(generate(&app.store, name.parse()?, rights.validated()?, ttl_ms)?)
}

fn parse_ttl_ms(ttl: Option<String>) -> Result<Option<u64>, ApiError> {
    ttl.map(|ttl| params::check_ttl(parse_duration(&ttl)?)).transpose()
}

fn generate(
    store: &Store,
    name: TokenName,
    rights: Rights,
    ttl_ms: u64,
) -> Result<(NewToken, TokenText), StoreError> {
    let id = store.new_lease_id().get();
    let text =
        TokenText::generate(id).map_err(|why| StoreError::Internal { reason: why.to_string() })?;
    let (id, hash, expiry) = (TokenId::new(id), text.hash(), store.token_expiry(ttl_ms));
    Ok((NewToken { id, name, hash, rights, expiry }, text))
}

fn describe(name: &str, rights: &Rights, expires_unix_ms: u64) -> api::Token {
    let prefixes = |prefixes: &[Prefix]| Some(prefixes.iter().map(prefix_json).collect());
    api::Token {
        name: Some(name.to_owned()),
        read: prefixes(&rights.read),
        write: prefixes(&rights.write),
        metrics: Some(rights.metrics),
        admin: rights.admin,
        expires_ms: Some(expires_unix_ms),
        created_index: None,
    }
}

fn to_token_json(token: &Token) -> api::Token {
    api::Token {
        created_index: Some(token.created.get()),
        ..describe(token.name.as_str(), &token.rights, token.expiry.unix_ms)
    }
}

/// `GET /v1/tokens`.
pub(crate) async fn list(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let find = |()| {
        let tokens = app.store.tokens();
        Ok(Tokens { tokens: tokens.iter().map(|token| to_token_json(token)).collect() })
    };
    leases::serve_on_leader(&app, &head, leases::LEADER_READ_PARAMS, |_| Ok(()), find).await
}

/// `GET /v1/token`.
pub(crate) async fn current_token(State(app): State<App>, head: Parts) -> Response {
    let admin = api::Token { admin: true, ..api::Token::default() };
    let document = match Access::from_extensions(&app, &head.extensions) {
        Access::Token(_, token) => to_token_json(&token),
        Access::Admin(_) => api::Token { name: Some(TokenName::admin().to_string()), ..admin },
        Access::Certificate(name) => {
            let all = || vec![Prefix::default()];
            let rights = Rights { read: all(), write: all(), metrics: true, admin: false };
            api::Token { expires_ms: None, ..describe(name.as_str(), &rights, 0) }
        }
        Access::AuthDisabled | Access::Anonymous | Access::Node(_) => admin,
    };
    receipt::json_response(to_json(&document))
}

/// `DELETE /v1/tokens/{name}`.
pub(crate) async fn revoke(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let request = ChangeRequest::read(&app, request).await?;
    let plan = || {
        app.store.newest_token(&request.name)?;
        Ok((TokenChange::Revoke { name: request.name.clone() }, ()))
    };
    request
        .serve(&app, plan, |(), index| RevokedToken { name: request.name.to_string(), index })
        .await
}

/// `POST /v1/tokens/{name}/renew`.
pub(crate) async fn renew(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let request = ChangeRequest::read(&app, request).await?;
    let Renewal { ttl } = request.parse_body()?;
    let ttl_ms = parse_ttl_ms(ttl)?;
    let plan = || {
        let (id, token) = app.store.newest_token(&request.name)?;
        let expiry = app.store.token_expiry(ttl_ms.unwrap_or(token.expiry.ttl_ms));
        let details = to_token_json(&Token { expiry, ..Token::clone(&token) });
        Ok((TokenChange::Renew { id, expiry }, details))
    };
    request.serve(&app, plan, |details, index| RenewedToken { details, index }).await
}

/// `POST /v1/tokens/{name}/rotate`.
pub(crate) async fn rotate(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let request = ChangeRequest::read(&app, request).await?;
    let Rotation { ttl, grace } = request.parse_body()?;
    let ttl_ms = parse_ttl_ms(ttl)?;
    let grace = grace.map_or(Ok(GRACE_DEFAULT), |grace| parse_duration(&grace))?;
    let plan = || {
        let (old, token) = app.store.newest_token(&request.name)?;
        let ttl_ms = ttl_ms.unwrap_or(token.expiry.ttl_ms);
        let (new, text) = generate(&app.store, token.name.clone(), token.rights.clone(), ttl_ms)?;
        let old_expiry = app.store.token_expiry(whole_ms(grace));
        Ok((TokenChange::Rotate { old, old_expiry, new: Box::new(new.clone()) }, (new, text)))
    };
    request.serve(&app, plan, |(new, text), index| created(&new, &text, index)).await
}

/// A request that changes the token whose name is in its path.
struct ChangeRequest {
    head: Parts,
    body: Bytes,
    name: TokenName,
    deadline: Instant,
    may_forward: bool,
}

impl ChangeRequest {
    async fn read(app: &App, request: Request) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let mut segments = head.uri.path().trim_start_matches(TOKENS_PREFIX).split('/');
        let name = percent_decode_str(segments.next().unwrap_or_default());
        let name = name.decode_utf8_lossy().parse()?;
        let why = "not possible here: if the response is lost, GET /v1/tokens shows whether \
                       the token has changed";
        params::refuse_idempotency_key(&head.headers, why)?;
        let mut params = Params::parse(&head.uri)?;
        let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
        let may_forward = params.flag("forward", true)?;
        params.refuse_unknown(leases::LEADER_READ_PARAMS)?;
        let body = body::read(body, &head, app, deadline).await?;
        Ok(Self { head, body, name, deadline, may_forward })
    }

    /// The body may be empty.
    fn parse_body<T: DeserializeOwned + Default>(&self) -> Result<T, ApiError> {
        if self.body.is_empty() {
            return Ok(T::default());
        }
        body::parse_json_object(&self.body, "{\"ttl\":\"30d\"}")
    }

    /// On the leader, proposes the change that `plan` returns. `respond` also gets its index.
    async fn serve<T, R: Serialize>(
        &self,
        app: &App,
        plan: impl Fn() -> Result<(TokenChange, T), StoreError>,
        respond: impl FnOnce(T, u64) -> R,
    ) -> Result<Response, ApiError> {
        let Self { head, body, name, deadline, may_forward } = self;
        let routed = forward::Request::new(head, body.clone(), *deadline, *may_forward);
        let principal = Access::from_extensions(app, &head.extensions).principal();
        let change = || async {
            app.store.confirm_leadership(*deadline).await?;
            let (change, planned) = plan()?;
            Ok((app.store.change_token(change, principal.clone(), *deadline).await?, planned))
        };
        match forward::serve_or_forward(app, &routed, change).await? {
            Served::Forwarded(response) => Ok(response),
            Served::Local(((index, outcome), planned)) => {
                check_outcome(outcome, name)?;
                Ok(receipt::json_response(to_json(&respond(planned, index.get()))))
            }
        }
    }
}
