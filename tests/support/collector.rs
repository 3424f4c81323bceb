//! A collector of traces that accepts OTLP over HTTP, like a real collector.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::Span as ProtoSpan;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use prost::Message;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;

use super::{WAIT_TIMEOUT, eventually};

const ACCEPTED: &str = "200 OK\r\nContent-Type: application/x-protobuf";

/// A span as the collector received it. Ids are in hexadecimal.
#[derive(Debug, Clone)]
pub struct Span {
    pub node: String,
    pub service: String,
    /// The attributes of the sender.
    pub resource: HashMap<String, String>,
    /// Those of the request that has brought the span.
    pub headers: HashMap<String, String>,
    pub name: String,
    pub kind: SpanKind,
    pub trace: String,
    pub id: String,
    pub parent: String,
    pub start_ns: u64,
    pub end_ns: u64,
    pub attributes: HashMap<String, String>,
    pub events: Vec<String>,
    pub links: Vec<(String, String)>,
    pub is_error: bool,
}

/// Receives spans on its own port until the test ends.
pub struct Collector {
    pub port: u16,
    spans: Arc<Mutex<Vec<Span>>>,
}

impl Collector {
    pub fn start() -> Self {
        Self::listen(|stream| stream, ACCEPTED.to_owned())
    }

    /// A collector that sends each request on to `other`.
    pub fn redirecting_to(other: &Self) -> Self {
        let head = format!(
            "307 Temporary Redirect\r\nLocation: {}/v1/traces",
            other.url()
        );
        Self::listen(|stream| stream, head)
    }

    /// A collector with TLS, and its self-signed certificate for 127.0.0.1 as PEM.
    /// With `client`, it accepts only a sender that has this certificate.
    pub fn start_with_tls(client: Option<&CertificateDer<'static>>) -> (Self, String) {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let chain = vec![own.cert.der().clone()];
        let key = own.signing_key.into();
        bitacora_security::install_crypto_provider();
        let provider = rustls::crypto::CryptoProvider::get_default()
            .unwrap()
            .clone();
        let verifier = match client {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(certificate) => {
                let mut roots = rustls::RootCertStore::empty();
                roots.add(certificate.clone()).unwrap();
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
                    .build()
                    .unwrap()
            }
        };
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier);
        let config = Arc::new(config.with_single_cert(chain, key).unwrap());
        let accept = move |stream| {
            rustls::StreamOwned::new(
                rustls::ServerConnection::new(config.clone()).unwrap(),
                stream,
            )
        };
        (Self::listen(accept, ACCEPTED.to_owned()), own.cert.pem())
    }

    /// `head` is the status and the headers of each response.
    fn listen<S: Read + Write + Send + 'static>(
        accept: impl Fn(TcpStream) -> S + Send + 'static,
        head: String,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let spans: Arc<Mutex<Vec<Span>>> = Arc::default();
        let thread_spans = spans.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok).map(accept) {
                let spans = thread_spans.clone();
                let head = head.clone();
                std::thread::spawn(move || serve(stream, &spans, &head));
            }
        });
        Self { port, spans }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn spans(&self) -> Vec<Span> {
        self.spans.lock().unwrap().clone()
    }

    /// Waits until `wanted` accepts the spans of a trace, and returns these spans.
    pub fn wait_for_trace(&self, trace: &str, wanted: impl Fn(&[Span]) -> bool) -> Vec<Span> {
        eventually(&format!("the spans of trace {trace}"), WAIT_TIMEOUT, || {
            let spans: Vec<_> = self
                .spans()
                .into_iter()
                .filter(|s| s.trace == trace)
                .collect();
            wanted(&spans).then_some(spans)
        })
    }
}

/// Handles the requests of one connection, one after the other.
fn serve(stream: impl Read + Write, spans: &Mutex<Vec<Span>>, head: &str) {
    let mut reader = BufReader::new(stream);
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or(0) == 0 {
            return;
        }
        assert_eq!(line.trim_end(), "POST /v1/traces HTTP/1.1");
        let mut headers = HashMap::new();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            let Some((name, value)) = line.trim_end().split_once(": ") else {
                break;
            };
            headers.insert(name.to_ascii_lowercase(), value.to_owned());
        }
        assert_eq!(headers["content-type"], "application/x-protobuf");
        let mut body = vec![0; headers["content-length"].parse().unwrap()];
        reader.read_exact(&mut body).unwrap();
        if let Some(encoding) = headers.get("content-encoding") {
            assert_eq!(encoding, "gzip");
            let compressed = std::mem::take(&mut body);
            GzDecoder::new(&compressed[..])
                .read_to_end(&mut body)
                .unwrap();
        }
        let request = ExportTraceServiceRequest::decode(&body[..]).unwrap();
        spans
            .lock()
            .unwrap()
            .extend(decode_spans(request, &headers));
        let response = format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n");
        if reader.get_mut().write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}

fn decode_spans(
    request: ExportTraceServiceRequest,
    headers: &HashMap<String, String>,
) -> Vec<Span> {
    let mut all = Vec::new();
    for resource in request.resource_spans {
        let resource_attributes = attributes(&resource.resource.unwrap().attributes);
        for span in resource
            .scope_spans
            .into_iter()
            .flat_map(|scope| scope.spans)
        {
            all.push(decode_span(&resource_attributes, headers, &span));
        }
    }
    all
}

fn decode_span(
    resource_attributes: &HashMap<String, String>,
    headers: &HashMap<String, String>,
    span: &ProtoSpan,
) -> Span {
    let link = |link: &opentelemetry_proto::tonic::trace::v1::span::Link| {
        (hex(&link.trace_id), hex(&link.span_id))
    };
    Span {
        node: resource_attributes["service.instance.id"].clone(),
        service: resource_attributes["service.name"].clone(),
        resource: resource_attributes.clone(),
        headers: headers.clone(),
        name: span.name.clone(),
        kind: span.kind(),
        trace: hex(&span.trace_id),
        id: hex(&span.span_id),
        parent: hex(&span.parent_span_id),
        start_ns: span.start_time_unix_nano,
        end_ns: span.end_time_unix_nano,
        attributes: attributes(&span.attributes),
        events: span.events.iter().map(|event| event.name.clone()).collect(),
        links: span.links.iter().map(link).collect(),
        is_error: span.status.as_ref().is_some_and(|status| status.code == 2),
    }
}

fn attributes(pairs: &[KeyValue]) -> HashMap<String, String> {
    let text = |value: &Option<AnyValue>| match value.as_ref().and_then(|v| v.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => number.to_string(),
        Some(Value::BoolValue(flag)) => flag.to_string(),
        other => panic!("an attribute of another type: {other:?}"),
    };
    pairs
        .iter()
        .map(|pair| (pair.key.clone(), text(&pair.value)))
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
