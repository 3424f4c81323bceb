//! A span: one operation in a trace, with its start and end.

use std::borrow::Cow;
use std::time::Duration;

use opentelemetry::trace::{Status, TraceContextExt};
use opentelemetry::{Context, KeyValue, time};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::context::{SpanOrigin, TraceContext};

/// The value of an attribute.
pub struct Value(opentelemetry::Value);

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self(text.to_owned().into())
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self(i64::try_from(number).unwrap_or(i64::MAX).into())
    }
}

/// A span, or nothing if it is not recorded. It ends when it is dropped.
#[must_use = "a span ends when it is dropped"]
pub struct Span(pub(super) Context);

impl Span {
    /// An empty span, which records nothing.
    pub fn none() -> Self {
        Self(Context::new())
    }

    /// The span of the running code.
    pub fn current() -> Self {
        Self(Context::current())
    }

    /// The recorded span behind a `tracing` span.
    pub fn from_tracing(span: &tracing::Span) -> Self {
        if span.is_none() {
            Self::none()
        } else {
            Self(span.context())
        }
    }

    /// Whether the span is recorded. If not, expensive attributes need not be computed.
    pub fn is_recorded(&self) -> bool {
        self.0.has_active_span()
    }

    /// The trace and the id of this span; `None` if it is not recorded.
    pub fn context(&self) -> Option<TraceContext> {
        self.is_recorded()
            .then(|| crate::context::from_span_context(self.0.span().span_context()))
    }

    /// Adds an attribute.
    pub fn set_attribute(&self, name: &'static str, value: impl Into<Value>) {
        if self.is_recorded() {
            self.0
                .span()
                .set_attribute(KeyValue::new(name, value.into().0));
        }
    }

    /// Adds an event that happened `ago` before now.
    pub fn add_event(&self, name: impl Into<Cow<'static, str>>, ago: Duration) {
        let now = time::now();
        let at = now.checked_sub(ago).unwrap_or(now);
        self.0.span().add_event_with_timestamp(name, at, Vec::new());
    }

    /// Adds another span for which this operation is done too.
    pub fn add_link(&self, other: TraceContext) {
        self.0.span().add_link(
            crate::context::to_span_context(other, SpanOrigin::Remote),
            Vec::new(),
        );
    }

    /// Marks the operation as failed.
    pub fn set_error(&self, message: impl Into<Cow<'static, str>>) {
        self.0.span().set_status(Status::error(message));
    }
}
