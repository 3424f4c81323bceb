//! The events of the transcript, with their levels and their texts in English and Spanish.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bitacora_config::LogLanguage::{self, English, Spanish};
use bitacora_peer::PeerError;
use bitacora_state::command::{Command, decode_proposal};
use bitacora_telemetry::metrics::AckResult;
use bitacora_types::{Index, NodeName, NodeUrl, RaftId, Term};
use bytes::Bytes;
use tracing::Level;

use super::command_summary::describe_command;
use crate::status::Member;

/// Another node.
#[derive(Debug, Clone, Copy)]
pub struct Peer<'a> {
    pub node: RaftId,
    pub name: &'a NodeName,
    /// The URL at which this node reaches it.
    pub url: &'a NodeUrl,
}

impl<'a> From<&'a Arc<Member>> for Peer<'a> {
    fn from(member: &'a Arc<Member>) -> Self {
        Self {
            node: member.node,
            name: &member.name,
            url: &member.url,
        }
    }
}

impl fmt::Display for Peer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without the scheme, which is `http` also if the nodes use TLS.
        write!(f, "{} ({})", self.name, self.url.authority())
    }
}

/// The heartbeats to one follower.
#[derive(Debug, Clone, Copy, Default)]
pub struct Heartbeats {
    pub(super) sent: u64,
    pub(super) acknowledged: u64,
}

/// The events that a summary replaces, by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventTotals {
    pub(super) writes: u64,
    pub(super) committed: u64,
    pub(super) failed: u64,
    pub(super) responses: u64,
    pub(super) errors: u64,
    pub(super) replicated: u64,
}

/// Something that has happened on this node.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    WriteReceived(&'a Command),
    /// `code` is the error code of the response.
    WriteFailed {
        command: &'a Command,
        code: &'a str,
        lacks_confirmations: bool,
    },
    /// A write was refused because this other node leads.
    NotLeader(Option<Peer<'a>>),
    /// A follower has responded to the entries up to `last`.
    Response {
        peer: Peer<'a>,
        last: Index,
        result: AckResult,
        elapsed: Duration,
    },
    ReplicationFailed {
        peer: Peer<'a>,
        error: &'a PeerError,
    },
    /// The entry is committed. Both numbers count followers, without the leader.
    Confirmations {
        index: Index,
        count: usize,
        required: usize,
    },
    /// This follower has an entry on disk. `proposal` is encoded.
    Replicated {
        index: Index,
        leader: Option<&'a NodeName>,
        proposal: Option<&'a Bytes>,
        is_membership: bool,
    },
    Summary(EventTotals),
    HeartbeatsSent {
        peers: &'a BTreeMap<NodeName, Heartbeats>,
        period: Duration,
    },
    HeartbeatsReceived {
        leader: &'a NodeName,
        count: u64,
        period: Duration,
    },
    VoteReceived {
        peer: Peer<'a>,
        term: Term,
        is_pre_vote: bool,
        is_granted: bool,
    },
    VoteCast {
        peer: Peer<'a>,
        term: Term,
        is_pre_vote: bool,
        is_granted: bool,
    },
    VoteFailed {
        peer: Peer<'a>,
        error: &'a PeerError,
    },
    LeaderElected {
        peer: Peer<'a>,
        term: Term,
        is_me: bool,
    },
    /// The same leader has contact again.
    LeaderBack {
        peer: Peer<'a>,
        is_me: bool,
    },
    /// The leader's port refuses connections.
    LeaderGone {
        peer: Peer<'a>,
        term: Term,
    },
    LeaderLost {
        last: Option<Peer<'a>>,
        since: Duration,
    },
    MajorityLost {
        since: Duration,
    },
    PeerLost {
        peer: Peer<'a>,
        error: &'a PeerError,
        since: Duration,
        is_reminder: bool,
    },
    PeerBack {
        peer: Peer<'a>,
        after: Duration,
    },
    LeadershipTransfer(Peer<'a>),
}

impl Event<'_> {
    /// The level in English. Spanish has `info` in place of `debug`.
    pub(super) const fn level(&self) -> Level {
        match self {
            Self::LeaderGone { .. }
            | Self::LeaderLost { .. }
            | Self::MajorityLost { .. }
            | Self::PeerLost { .. } => Level::WARN,
            Self::LeaderElected { .. }
            | Self::LeaderBack { .. }
            | Self::PeerBack { .. }
            | Self::LeadershipTransfer(_) => Level::INFO,
            _ => Level::DEBUG,
        }
    }

    /// The field `event` of the line.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::WriteReceived(_) => "write_received",
            Self::WriteFailed { .. } | Self::NotLeader(_) => "write_failed",
            Self::Response { .. } => "replication_response",
            Self::ReplicationFailed { .. } => "replication_failed",
            Self::Confirmations { .. } => "write_committed",
            Self::Replicated { .. } => "entry_replicated",
            Self::Summary(_) => "summary",
            Self::HeartbeatsSent { .. } => "heartbeats_sent",
            Self::HeartbeatsReceived { .. } => "heartbeats_received",
            Self::VoteReceived { .. } => "vote_received",
            Self::VoteCast { .. } => "vote_cast",
            Self::VoteFailed { .. } => "vote_failed",
            Self::LeaderElected { .. } => "leader_elected",
            Self::LeaderBack { is_me: true, .. } => "majority_back",
            Self::LeaderBack { .. } => "leader_back",
            Self::LeaderGone { .. } => "leader_gone",
            Self::LeaderLost { .. } => "leader_lost",
            Self::MajorityLost { .. } => "majority_lost",
            Self::PeerLost {
                is_reminder: true, ..
            } => "peer_still_lost",
            Self::PeerLost { .. } => "peer_lost",
            Self::PeerBack { .. } => "peer_back",
            Self::LeadershipTransfer(_) => "leadership_transfer",
        }
    }

    pub(super) const fn is_about_heartbeats(&self) -> bool {
        matches!(
            self,
            Self::HeartbeatsSent { .. } | Self::HeartbeatsReceived { .. }
        )
    }

    /// The field `term` of the line.
    pub(super) const fn term(&self) -> Option<Term> {
        match *self {
            Self::VoteReceived { term, .. }
            | Self::VoteCast { term, .. }
            | Self::LeaderElected { term, .. }
            | Self::LeaderGone { term, .. } => Some(term),
            _ => None,
        }
    }

    /// The field `peer` of the line.
    pub(super) const fn peer(&self) -> Option<&NodeName> {
        match *self {
            Self::VoteReceived { peer, .. }
            | Self::VoteCast { peer, .. }
            | Self::LeaderElected { peer, .. }
            | Self::LeaderGone { peer, .. }
            | Self::Response { peer, .. }
            | Self::ReplicationFailed { peer, .. }
            | Self::VoteFailed { peer, .. }
            | Self::LeaderBack { peer, .. }
            | Self::LeaderLost {
                last: Some(peer), ..
            }
            | Self::PeerLost { peer, .. }
            | Self::PeerBack { peer, .. }
            | Self::LeadershipTransfer(peer) => Some(peer.name),
            _ => None,
        }
    }

    #[rustfmt::skip]
    pub(super) fn english(&self) -> String {
        let vote = |is_pre_vote| if is_pre_vote { "pre-vote" } else { "vote" };
        let granted = |is_granted| if is_granted { "granted" } else { "denied" };
        match *self {
            Self::WriteReceived(command) =>
                format!("write received: {}", describe_command(Some(command), English)),
            Self::WriteFailed { command, code, .. } =>
                format!("write failed with {code}: {}", describe_command(Some(command), English)),
            Self::NotLeader(Some(peer)) => format!("write refused: the leader is {peer}"),
            Self::NotLeader(None) => "write refused: this node is not the leader".into(),
            Self::Response { peer, last, result, elapsed } => {
                let meaning = match result {
                    AckResult::Success => format!("entry {last} is on its disk"),
                    AckResult::Conflict => "it lacks earlier entries".into(),
                    _ => "it knows a newer term".into(),
                };
                format!("response from {peer}: 200 ({meaning}, {})", ms(elapsed))
            }
            Self::ReplicationFailed { peer, error } =>
                format!("cannot replicate to {peer}: {error}"),
            Self::Confirmations { index, count, required } =>
                format!("entry {index} is committed; follower acks: {count} ({required} needed)"),
            Self::Replicated { index, leader: from, proposal, is_membership } => format!(
                "entry {index} replicated from {}: {}", from.map_or("the leader", NodeName::as_str),
                describe_entry(proposal, is_membership, English)),
            Self::Summary(totals) => format!("in the last second: {}", totals.list([
                "writes received", "committed", "failed", "responses of followers",
                "replication errors", "entries replicated"])),
            Self::HeartbeatsSent { peers, period } => format!(
                "heartbeats acknowledged in {}: {}", seconds(period), heartbeats(peers, "of")),
            Self::HeartbeatsReceived { leader, count, period } => format!(
                "heartbeats received in {}: {count}, from {leader}", seconds(period)),
            Self::VoteReceived { peer, term, is_pre_vote, is_granted } => format!(
                "{} of {peer} for term {term}: {}", vote(is_pre_vote), granted(is_granted)),
            Self::VoteCast { peer, term, is_pre_vote, is_granted } => format!(
                "{peer} requests a {} for term {term}: {}", vote(is_pre_vote), granted(is_granted)),
            Self::VoteFailed { peer, error } => format!("no vote from {peer}: {error}"),
            Self::LeaderElected { is_me: true, .. } => "this node is the leader".into(),
            Self::LeaderElected { peer, .. } => format!("the leader is {peer}"),
            Self::LeaderBack { is_me: true, .. } => "a majority responds again".into(),
            Self::LeaderBack { peer, .. } => format!("the leader {peer} is back"),
            Self::LeaderGone { peer, .. } => format!("the process of the leader {peer} is gone"),
            Self::LeaderLost { last, since } => format!(
                "no message from a leader for {}{}; an election needs a majority of the voters",
                seconds(since),
                last.map(|leader| format!(", the last was {leader}")).unwrap_or_default()),
            Self::MajorityLost { since } => format!(
                "no majority has responded for {}: writes fail until it does; check the other \
                 nodes and the network", seconds(since)),
            Self::PeerLost { peer, error, since, .. } =>
                format!("{peer} has not responded for {}: {error}", seconds(since)),
            Self::PeerBack { peer, after } =>
                format!("{peer} responds again after {}", seconds(after)),
            Self::LeadershipTransfer(peer) => format!("transferring leadership to {peer}"),
        }
    }

    /// `Respuesta de` and `Error al replicar a` are the lines of the legacy program.
    #[rustfmt::skip]
    pub(super) fn spanish(&self) -> String {
        let vote = |is_pre_vote| if is_pre_vote { "Prevoto" } else { "Voto" };
        let granted = |is_granted| if is_granted { "concedido" } else { "denegado" };
        match *self {
            Self::WriteReceived(command) =>
                format!("Escritura recibida: {}", describe_command(Some(command), Spanish)),
            Self::WriteFailed { command, code, lacks_confirmations: true } => format!(
                "No hay suficientes confirmaciones de seguidores para {} ({code})",
                describe_command(Some(command), Spanish)),
            Self::WriteFailed { command, code, .. } =>
                format!("Escritura fallida: {} ({code})", describe_command(Some(command), Spanish)),
            Self::NotLeader(Some(peer)) => format!("Escritura rechazada (403): el líder es {peer}"),
            Self::NotLeader(None) => "Escritura rechazada (403): este nodo no es el líder".into(),
            Self::Response { peer: Peer { name, url, .. }, last, result, elapsed } => {
                let meaning = match result {
                    AckResult::Success => format!("{name} tiene la entrada {last} en disco"),
                    AckResult::Conflict => format!("a {name} le faltan entradas anteriores"),
                    _ => format!("{name} conoce un término más reciente"),
                };
                format!("Respuesta de {url}: 200 ({meaning}, {})", ms(elapsed))
            }
            Self::ReplicationFailed { peer, error } =>
                format!("Error al replicar a {}: {}", peer.url, in_spanish(error)),
            Self::Confirmations { index, count, required } => format!(
                "Confirmaciones de la entrada {index}: {count} (mínimo requerido: {required})"),
            Self::Replicated { index, leader: from, proposal, is_membership } => format!(
                "Entrada {index} replicada desde {}: {}", from.map_or("el líder", NodeName::as_str),
                describe_entry(proposal, is_membership, Spanish)),
            Self::Summary(totals) => format!("Resumen del último segundo: {}", totals.list([
                "escrituras recibidas", "confirmadas", "fallidas", "respuestas de seguidores",
                "errores al replicar", "entradas replicadas"])),
            Self::HeartbeatsSent { peers, period } => format!(
                "Heartbeats respondidos en {}: {}", seconds(period), heartbeats(peers, "de")),
            Self::HeartbeatsReceived { leader, count, period } => format!(
                "Heartbeats recibidos en {}: {count}, desde {leader}", seconds(period)),
            Self::VoteReceived { peer, term, is_pre_vote, is_granted } => format!(
                "{} de {} en el término {term}: {}",
                vote(is_pre_vote), peer.name, granted(is_granted)),
            Self::VoteCast { peer, term, is_pre_vote, is_granted } => format!(
                "{} para {} en el término {term}: {}",
                vote(is_pre_vote), peer.name, granted(is_granted)),
            Self::VoteFailed { peer, error } =>
                format!("Error al pedir el voto a {}: {}", peer.url, in_spanish(error)),
            Self::LeaderElected { peer, term, is_me: true } =>
                format!("Nuevo líder: {} (este nodo), término {term}", peer.name),
            Self::LeaderElected { peer, term, .. } =>
                format!("Nuevo líder: {peer}, término {term}"),
            Self::LeaderBack { is_me: true, .. } => "La mayoría responde de nuevo".into(),
            Self::LeaderBack { peer, .. } => format!("El líder {peer} responde de nuevo"),
            Self::LeaderGone { peer, .. } =>
                format!("El líder {peer} se ha caído; empieza una elección"),
            Self::LeaderLost { last, since } => format!(
                "Sin mensajes de un líder desde hace {}{}; una elección necesita la mayoría",
                seconds(since),
                last.map(|leader| format!(", el último fue {leader}")).unwrap_or_default()),
            Self::MajorityLost { since } => format!(
                "La mayoría no responde desde hace {}: las escrituras fallan", seconds(since)),
            Self::PeerLost { peer, error, since, .. } => format!(
                "{peer} no responde desde hace {}: {}", seconds(since), in_spanish(error)),
            Self::PeerBack { peer, after } =>
                format!("{peer} responde de nuevo después de {}", seconds(after)),
            Self::LeadershipTransfer(peer) => format!("Cediendo el liderazgo a {peer}"),
        }
    }
}

impl EventTotals {
    /// The numbers that are not 0, each with its label. `labels` is in the order of the fields.
    fn list(self, labels: [&str; 6]) -> String {
        let Self {
            writes,
            committed,
            failed,
            responses,
            errors,
            replicated,
        } = self;
        [writes, committed, failed, responses, errors, replicated]
            .into_iter()
            .zip(labels)
            .filter(|(count, _)| *count > 0)
            .map(|(count, label)| format!("{count} {label}"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

fn describe_entry(proposal: Option<&Bytes>, is_membership: bool, language: LogLanguage) -> String {
    if is_membership {
        let text = match language {
            English => "membership",
            Spanish => "lista de miembros",
        };
        return text.to_owned();
    }
    let Some(encoded) = proposal else {
        return describe_command(None, language);
    };
    match decode_proposal(encoded) {
        Ok(proposal) => describe_command(Some(&proposal.command), language),
        Err(error) => error.to_string(),
    }
}

/// For example `node2 49 of 50, node3 50 of 50`. `of` is that word in the language of the line.
fn heartbeats(peers: &BTreeMap<NodeName, Heartbeats>, of: &str) -> String {
    peers
        .iter()
        .map(|(name, counts)| format!("{name} {} {of} {}", counts.acknowledged, counts.sent))
        .collect::<Vec<_>>()
        .join(", ")
}

fn in_spanish(error: &PeerError) -> String {
    match error {
        PeerError::Unreachable(why) => format!("no se pudo conectar: {why}"),
        PeerError::Refused {
            status,
            code,
            detail,
        } => format!("{status} {code}: {detail}"),
        PeerError::Timeout(timeout) => format!("sin respuesta en {} ms", timeout.as_millis()),
        PeerError::Broken(why) => format!("conexión interrumpida: {why}"),
    }
}

fn ms(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1000.0)
}

fn seconds(duration: Duration) -> String {
    format!("{:.0} s", duration.as_secs_f64())
}
