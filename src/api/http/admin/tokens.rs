//! Tokens: the routes below `/v1/tokens`, and `GET /v1/token`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bitacora_api_types::{
    self as api, CreatedToken, Renewal, RenewedToken, RevokedToken, Rotation, TokenPrefix, Tokens,
};
use bitacora_security::token::TokenText;
use bitacora_state::Author;
use bitacora_state::command::{
    Command, Maker, NewToken, Outcome, Principal, TokenChange, TokenOutcome,
};
use bitacora_types::{Prefix, PrincipalName, Rights, TokenId, TokenName, parse_duration, whole_ms};
use bytes::Bytes;

use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::auth::annotation::annotation;
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::common::fields::token_json;
use crate::api::forward::{self, Served};
use crate::api::http::extract::{
    Context, PathParam, WithBody, parse_json_object, parse_optional_json,
};
use crate::api::http::params;
use crate::store::{ErrorCode, GRACE_DEFAULT, Store, StoreError, Token, WriteOutcome};

/// The default lifetime of a token.
const TTL_DEFAULT: Duration = Duration::from_hours(90 * 24);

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

/// `POST /v1/tokens`. Only the leader knows the time on which a majority agrees.
pub(crate) async fn create(
    WithBody { mut context, body }: WithBody,
) -> Result<Served<Json<CreatedToken>>, ApiError> {
    let options = context.write_options()?;
    let Context { app, head, .. } = &context;
    params::refuse_precondition(&head.headers)?;
    let why = "not possible here: a token is shown only once. If the response is lost, revoke the \
               token and create it again";
    params::refuse_idempotency_key(&head.headers, why)?;
    let (new, text) = parse_new_token(app, &body, maker(&context))?;
    let command = Command::Token(TokenChange::Create(new.clone()));
    let write = || app.store.write(&command, &options);
    let served = forward::serve_or_forward(app, &context.to_forward(body), write).await?;
    served.try_map(|done| {
        let Outcome::Token(outcome) = done.outcome else {
            return Err(ApiError::new(
                ErrorCode::Internal,
                "the token has an unexpected outcome",
            ));
        };
        check_outcome(outcome, &new.name)?;
        Ok(Json(created_json(&new, &text, done.position.index.get())))
    })
}

/// The maker of a token that this request makes.
fn maker(context: &Context) -> Maker {
    if let Some(name) = context.access.principal_name() {
        return Maker::Admin(name);
    }
    // This node requires no token, so it has not checked the rights of the one that the request has.
    // That is found by its id: its name may have passed to another token while the body arrived.
    let Some(Principal { token: id, name }) = &context.optional_token else {
        return Maker::Anonymous;
    };
    let stored = context.app.store.token(*id);
    if *id == TokenId::ADMIN
        || stored.is_some_and(|token| token.rights.admin && !token.is_anonymous())
    {
        Maker::Admin(name.clone())
    } else {
        Maker::Anonymous
    }
}

fn check_outcome(outcome: TokenOutcome, name: &PrincipalName) -> Result<(), ApiError> {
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
            "a token has this name already, and its rights cannot change; use another name, or \
             renew or rotate that token",
        ),
    }
}

fn created_json(new: &NewToken, text: &TokenText, index: u64) -> CreatedToken {
    let details = token_json(new.name.as_str(), &new.rights, Some(new.expiry.unix_ms));
    CreatedToken {
        details,
        token: text.as_str().to_owned(),
        index,
    }
}

/// Parses the request for a new token, and generates its secret.
fn parse_new_token(
    app: &App,
    body: &Bytes,
    maker: Maker,
) -> Result<(NewToken, TokenText), ApiError> {
    let example = "{\"name\":\"ci\",\"write\":[\"app/\"]}";
    let api::NewToken {
        name,
        read,
        write,
        metrics,
        admin,
        ttl,
    } = parse_json_object(body, example)?;
    let prefixes = |written: Vec<TokenPrefix>| -> Result<Vec<Prefix>, ApiError> {
        written.into_iter().map(parse_prefix).collect()
    };
    let rights = Rights {
        read: prefixes(read)?,
        write: prefixes(write)?,
        metrics,
        admin,
    };
    if rights == Rights::default() {
        let detail = format!("the token would have no right; give it one, as in {example}");
        return Err(ApiError::new(ErrorCode::BadJson, detail));
    }
    if matches!(name.as_str(), "." | "..") {
        let detail = "a URL cannot name this token, so it could not be revoked; use another name";
        return Err(ApiError::new(ErrorCode::BadParameter, detail));
    }
    let ttl_ms = parse_ttl_ms(ttl)?.unwrap_or(whole_ms(TTL_DEFAULT));
    let name = name.parse()?;
    let rights = rights.validated()?;
    Ok(generate(&app.store, name, rights, ttl_ms, maker)?)
}

fn parse_ttl_ms(ttl: Option<String>) -> Result<Option<u64>, ApiError> {
    ttl.map(|ttl| params::check_ttl(parse_duration(&ttl)?))
        .transpose()
}

fn generate(
    store: &Store,
    name: TokenName,
    rights: Rights,
    ttl_ms: u64,
    maker: Maker,
) -> Result<(NewToken, TokenText), StoreError> {
    let id = store.new_lease_id().get();
    let text = TokenText::generate(id).map_err(|why| StoreError::Internal {
        reason: why.to_string(),
    })?;
    let token = NewToken {
        id: TokenId::new(id),
        name: name.into(),
        hash: text.hash(),
        rights,
        expiry: store.token_expiry(ttl_ms),
        maker: Some(maker),
    };
    Ok((token, text))
}

fn to_token_json(token: &Token) -> api::Token {
    let anonymous = Author::Anonymous.as_str().to_owned();
    let (created_by, kept_by) = match &token.maker {
        None => (None, None),
        Some(Maker::Admin(name)) => (Some(name.to_string()), None),
        Some(Maker::Anonymous) => (Some(anonymous), None),
        Some(Maker::KeptBy(name)) => (Some(anonymous), Some(name.to_string())),
    };
    api::Token {
        created_index: Some(token.created.get()),
        created_by,
        kept_by,
        ..token_json(token.name.as_str(), &token.rights, token.expires_unix_ms())
    }
}

/// `GET /v1/tokens`.
pub(crate) async fn list(context: Context) -> Result<Served<Json<Tokens>>, ApiError> {
    let find = |store: &Store| {
        let tokens = store.with_state(|state| {
            let describe = |(id, token): (TokenId, &Arc<Token>)| api::Token {
                suspended: state.is_suspended(id).then_some(true),
                ..to_token_json(token)
            };
            state.tokens().map(describe).collect()
        });
        Ok(Tokens { tokens })
    };
    context.read_on_leader(find).await
}

/// `GET /v1/token`.
pub(crate) async fn current_token(State(caller): State<Caller>) -> Json<api::Token> {
    let admin = api::Token {
        admin: true,
        author: caller.optional_token.map(|token| token.name.to_string()),
        ..api::Token::default()
    };
    Json(match caller.access {
        Access::Token(_, token) => to_token_json(&token),
        Access::Admin(_) => api::Token {
            name: Some(TokenName::admin().to_string()),
            ..admin
        },
        Access::Certificate(name) => token_json(name.as_str(), &Rights::of_certificate(), None),
        Access::AuthDisabled | Access::Anonymous | Access::Node(_) => admin,
    })
}

/// `DELETE /v1/tokens/{name}`.
pub(crate) async fn revoke(
    PathParam(name): PathParam<TokenName>,
    request: WithBody,
) -> Result<Served<Json<RevokedToken>>, ApiError> {
    let plan = |store: &Store| {
        store.newest_token(&name)?;
        Ok((TokenChange::Revoke { name: name.clone() }, ()))
    };
    let served = change(request, &name, plan).await?;
    served.try_map(|Changed { index, .. }| {
        Ok(Json(RevokedToken {
            name: name.to_string(),
            index,
        }))
    })
}

/// `POST /v1/tokens/{name}/renew`.
pub(crate) async fn renew(
    PathParam(name): PathParam<TokenName>,
    request: WithBody,
) -> Result<Served<Json<RenewedToken>>, ApiError> {
    let Renewal { ttl } = parse_optional_json(&request.body, r#"{"ttl":"30d"}"#)?;
    let ttl_ms = parse_ttl_ms(ttl)?;
    let plan = |store: &Store| {
        let (id, token) = store.issued_token(&name)?;
        let expiry = store.token_expiry(ttl_ms.unwrap_or(token.expiry.ttl_ms));
        let details = to_token_json(&Token {
            expiry,
            ..Token::clone(&token)
        });
        Ok((TokenChange::Renew { id, expiry }, details))
    };
    let served = change(request, &name, plan).await?;
    served.try_map(|changed| {
        Ok(Json(RenewedToken {
            details: changed.planned,
            index: changed.index,
        }))
    })
}

/// `POST /v1/tokens/{name}/rotate`.
pub(crate) async fn rotate(
    PathParam(name): PathParam<TokenName>,
    request: WithBody,
) -> Result<Served<Json<CreatedToken>>, ApiError> {
    let Rotation { ttl, grace } = parse_optional_json(&request.body, r#"{"ttl":"30d"}"#)?;
    let ttl_ms = parse_ttl_ms(ttl)?;
    let grace = grace.map_or(Ok(GRACE_DEFAULT), |grace| parse_duration(&grace))?;
    let maker = maker(&request.context);
    let plan = |store: &Store| {
        let (old, token) = store.issued_token(&name)?;
        let ttl_ms = ttl_ms.unwrap_or(token.expiry.ttl_ms);
        let (new, text) = generate(
            store,
            name.clone(),
            token.rights.clone(),
            ttl_ms,
            maker.clone(),
        )?;
        let old_expiry = store.token_expiry(whole_ms(grace));
        let rotate = TokenChange::Rotate {
            old,
            old_expiry,
            new: Box::new(new.clone()),
        };
        Ok((rotate, (new, text)))
    };
    let served = change(request, &name, plan).await?;
    served.try_map(|changed| {
        let (new, text) = changed.planned;
        Ok(Json(created_json(&new, &text, changed.index)))
    })
}

/// `POST /v1/tokens/{name}/keep`.
pub(crate) async fn keep(
    PathParam(name): PathParam<TokenName>,
    request: WithBody,
) -> Result<Served<Json<RenewedToken>>, ApiError> {
    let Maker::Admin(by) = maker(&request.context) else {
        let detail = "keeping a token needs the admin token, or that of an administrator, even on a \
                      node that requires none: run `bitacora login` with --secret";
        return Err(ApiError::new(ErrorCode::PermissionDenied, detail)
            .with_outcome(WriteOutcome::NotApplied));
    };
    let plan = |store: &Store| {
        let (id, token) = store.issued_token(&name)?;
        if store.tokens_named(&token.name).len() > 1 {
            return Err(StoreError::RotatedToken(name.clone()));
        }
        let mut kept = Token::clone(&token);
        if kept.is_anonymous() {
            kept.maker = Some(Maker::KeptBy(by.clone()));
        }
        Ok((
            TokenChange::Keep { id, by: by.clone() },
            to_token_json(&kept),
        ))
    };
    let served = change(request, &name, plan).await?;
    served.try_map(|changed| {
        Ok(Json(RenewedToken {
            details: changed.planned,
            index: changed.index,
        }))
    })
}

/// A change of a token that was applied.
struct Changed<T> {
    /// What the plan has returned for the response.
    planned: T,
    /// The index of the entry.
    index: u64,
}

/// On the leader, proposes the change that `plan` returns. Another node forwards the request.
async fn change<T>(
    WithBody { context, body }: WithBody,
    name: &TokenName,
    plan: impl Fn(&Store) -> Result<(TokenChange, T), StoreError>,
) -> Result<Served<Changed<T>>, ApiError> {
    let why = "not possible here: if the response is lost, GET /v1/tokens shows whether the token \
               has changed";
    let Context {
        app,
        head,
        access,
        deadline,
        ..
    } = &context;
    params::refuse_idempotency_key(&head.headers, why)?;
    let annotation = annotation(&head.headers, context.optional_token.as_ref())?;
    let propose = || async {
        app.store.confirm_leadership(*deadline).await?;
        let (change, planned) = plan(&app.store)?;
        let changed =
            app.store
                .change_token(change, access.principal(), annotation.clone(), *deadline);
        Ok((changed.await?, planned))
    };
    let served = forward::serve_or_forward(app, &context.to_forward(body), propose).await?;
    served.try_map(|((index, outcome), planned)| {
        check_outcome(outcome, &name.clone().into())?;
        Ok(Changed {
            planned,
            index: index.get(),
        })
    })
}
