//! Finds nodes that accept unauthenticated clients, nodes that do not have the same cluster secret,
//! files that cannot be reloaded, and tokens and certificates that expire soon.

use bitacora_api_types::Security;
use bitacora_types::ShellCommand;

use super::{DiagnosisInput, Finding, MemberReport, Report, Severity};

/// A certificate is reported this long before it expires, as by `BitacoraCertificateExpires`.
const CERTIFICATE_WARNING_MS: u64 = 14 * 24 * 3_600_000;

/// The reported settings of each node, with its name.
fn reported_security<'a>(
    input: &'a DiagnosisInput<'_>,
) -> impl Iterator<Item = (&'a str, &'a Security)> {
    input
        .verified_reports()
        .filter_map(|report| Some((report.node.as_str(), report.security.as_ref()?)))
}

/// The names of the nodes whose settings satisfy `predicate`, separated by commas.
fn nodes_where(input: &DiagnosisInput<'_>, predicate: impl Fn(&Security) -> bool) -> String {
    let names: Vec<_> = reported_security(input)
        .filter(|(_, security)| predicate(security))
        .map(|(name, _)| name)
        .collect();
    names.join(", ")
}

/// The queried node cannot reach a majority, because their secrets differ.
pub(super) fn secret_mismatch(members: &[MemberReport]) -> Finding {
    let others = members.iter().filter(|member| member.has_secret_mismatch());
    let others: Vec<_> = others.map(|member| member.member.name.as_str()).collect();
    Severity::Critical.finding(
        "secret_mismatch",
        format!(
            "the cluster secret of the queried node differs from that of {}",
            others.join(", ")
        ),
        "copy the file of the cluster secret from one of them to it; the node reads it again \
         within 2 seconds. If the command says that a token is not valid there, log in again with \
         the new secret. The cluster may be healthy without this node",
    )
}

/// Some nodes accept unauthenticated clients.
pub(super) fn unauthenticated_access(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let is_open = |security: &Security| !security.insecure.is_empty();
    // The most permissive mode is the first in alphabetical order: `all`, then `clients`.
    let widest_mode = reported_security(input)
        .filter(|(_, security)| is_open(security))
        .map(|(_, security)| security.insecure.as_str())
        .min()?;
    let (what, severity) = if widest_mode == "all" {
        (
            "read and change all data, and act as a node",
            Severity::Warning,
        )
    } else {
        ("read and change all data", Severity::Note)
    };

    let share_one_secret = reported_security(input).all(|(_, security)| security.keys.len() == 1)
        && unfinished_secret_rotation(input).is_none();
    let next = if share_one_secret {
        "all nodes have the same cluster secret, and use TLS between each other. When all clients \
         use https:// and tokens, start the nodes without the option insecure"
    } else {
        "if these nodes are not for tests, follow docs/security.md: first give all nodes a \
         cluster secret"
    };
    Some(severity.finding(
        "insecure",
        format!(
            "everybody who reaches {} can {what}",
            nodes_where(input, is_open)
        ),
        next,
    ))
}

/// Tokens expire soon, according to the node with the newest state.
pub(super) fn expiring_tokens(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let newest = input
        .verified_reports()
        .max_by_key(|report| report.applied_index)?;
    let tokens = &newest.security.as_ref()?.expiring_tokens;
    let name = &tokens.first()?.name;
    let descriptions: Vec<_> = tokens
        .iter()
        .map(|token| format!("{} in {}", token.name, hours_or_days(token.remaining_ms)))
        .collect();
    Some(Severity::Warning.finding(
        "token_expires",
        format!(
            "tokens expire soon, and then their clients are refused: {}",
            descriptions.join(", ")
        ),
        format!(
            "for each one: extend it with `{}`, replace it with `{}`, or revoke it if no client uses it",
            token_command("renew", &name),
            token_command("rotate", &name)
        ),
    ))
}

/// Tokens that a node refuses if it requires tokens.
pub(super) fn anonymous_tokens(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let newest = input
        .verified_reports()
        .max_by_key(|report| report.applied_index)?;
    let names = &newest.security.as_ref()?.anonymous_tokens;
    let name = names.first()?;
    // Without a secret, no node can require tokens, and nobody can keep one.
    let mut secured = reported_security(input)
        .filter(|(_, node)| !node.keys.is_empty())
        .peekable();
    secured.peek()?;
    let severity = if secured.any(|(_, node)| node.insecure.is_empty()) {
        Severity::Warning
    } else {
        Severity::Note
    };
    Some(severity.finding(
        "anonymous_tokens",
        format!(
            "a node that requires tokens refuses these, which were made anonymously: {}",
            names.join(", ")
        ),
        format!(
            "check each with `bitacora token list`. If it is yours, run `{}` as an \
             administrator; otherwise `{}`",
            token_command("keep", &name),
            token_command("revoke", &name)
        ),
    ))
}

fn hours_or_days(ms: u64) -> String {
    match ms / 3_600_000 {
        hours @ ..48 => format!("{hours} h"),
        hours => format!("{} days", hours / 24),
    }
}

/// Certificates of a node expire soon, or have expired.
pub(super) fn expiring_certificates(_: &MemberReport, report: &Report) -> Option<Finding> {
    let security = report.security.as_ref()?;
    let now_ms = report.clock_unix_ms?;
    let expiries = [
        (
            "a certificate in tls_cert",
            security.tls_cert_expires_unix_ms,
        ),
        (
            "an authority in client_ca",
            security.client_ca_expires_unix_ms,
        ),
    ];

    let mut found = Vec::new();
    for (name, expires_unix_ms) in expiries {
        let Some(expires_unix_ms) = expires_unix_ms else {
            continue;
        };
        match expires_unix_ms.checked_sub(now_ms) {
            None => found.push(format!("{name} has expired")),
            Some(remaining_ms) if remaining_ms < CERTIFICATE_WARNING_MS => {
                found.push(format!("{name} expires in {}", hours_or_days(remaining_ms)));
            }
            Some(_) => {}
        }
    }

    let next = "clients cannot connect after the expiry. Renew the certificate, or remove an \
                authority that no client uses; the node reloads the file within 2 seconds";
    (!found.is_empty())
        .then(|| Severity::Warning.finding("certificate_expires", found.join("; "), next))
}

/// A node cannot use the current content of a file.
pub(super) fn failed_reload(_: &MemberReport, report: &Report) -> Option<Finding> {
    let errors = &report.security.as_ref()?.reload_errors;
    (!errors.is_empty()).then(|| {
        Severity::Warning.finding(
            "reload_failed",
            format!(
                "a file is not usable, so the node keeps what it has loaded: {}",
                errors.join("; ")
            ),
            "correct the file before the node restarts; the node reloads it within 2 seconds",
        )
    })
}

/// The credentials file of a node differs from the tokens of the cluster.
pub(super) fn credentials_mismatch(_: &MemberReport, report: &Report) -> Option<Finding> {
    let errors = &report.security.as_ref()?.credential_errors;
    (!errors.is_empty()).then(|| {
        Severity::Warning.finding(
            "credentials_mismatch",
            format!(
                "credentials_file is not fully in effect: {}",
                errors.join(". ")
            ),
            "correct each of these, with the same files on all nodes; they reload them within 2 \
             seconds",
        )
    })
}

/// Not all nodes have the same secret. Names the next step of the rotation.
pub(super) fn unfinished_secret_rotation(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let (_, reference) =
        reported_security(input).max_by_key(|(_, security)| security.keys.len())?;
    let all_have_same_keys =
        reported_security(input).all(|(_, security)| security.keys == reference.keys);
    let share_one_secret = all_have_same_keys && reference.keys.len() == 1;
    if reference.keys.is_empty() || share_one_secret {
        return None;
    }

    let without_secret = nodes_where(input, |security| security.keys.is_empty());
    if !without_secret.is_empty() {
        return Some(Severity::Warning.finding(
            "secret_missing",
            format!("these nodes have no cluster secret, but others have one: {without_secret}"),
            "start them with --cluster-secret-file and the same file",
        ));
    }

    let descriptions: Vec<_> = reported_security(input)
        .map(|(node, security)| describe_keys(node, &security.keys))
        .collect();
    let what = format!(
        "the cluster secret is being changed: {}",
        descriptions.join("; ")
    );
    let next = next_rotation_step(input, reference);
    Some(Severity::Note.finding("secret_rotation", what, next))
}

/// Says which key a node presents, and which other keys it trusts.
fn describe_keys(node: &str, keys: &[String]) -> String {
    match keys {
        [] => format!("{node} has no key"),
        [presented] => format!("{node} presents {presented}"),
        [presented, trusted @ ..] => {
            format!(
                "{node} presents {presented} and trusts {}",
                trusted.join(", ")
            )
        }
    }
}

/// What the operator must do next to finish the rotation. `reference` is the settings of a node
/// with the most keys.
fn next_rotation_step(input: &DiagnosisInput<'_>, reference: &Security) -> String {
    let all_settings = || reported_security(input).map(|(_, security)| security);
    let lacking_a_key = nodes_where(input, |security| {
        all_settings()
            .flat_map(|other| &other.keys)
            .any(|key| !security.keys.contains(key))
    });

    // A node with one key may lack the new one, or may have dropped the old one already. The two
    // cases differ in whether some node has retired a key.
    let is_retired =
        |key: &String| all_settings().any(|security| security.retired_key.as_ref() == Some(key));
    let Some(old_key) = reference.keys.iter().find(|key| is_retired(key)) else {
        if !lacking_a_key.is_empty() {
            return format!(
                "copy the file to {lacking_a_key}: all nodes must have it before the next step"
            );
        }
        if all_settings().all(|security| security.keys.first() == reference.keys.first()) {
            return "`bitacora secret swap`, or `bitacora secret drop` if you have done that; then \
                    copy the file to all nodes"
                .to_owned();
        }
        return "copy the file to the nodes that still present the old key".to_owned();
    };

    let presenting_old = nodes_where(input, |security| security.keys.first() == Some(old_key));
    if !presenting_old.is_empty() {
        return format!("copy the file to {presenting_old}, which still present the old key");
    }
    if lacking_a_key.is_empty() {
        return "`bitacora secret drop`; then copy the file to all nodes".to_owned();
    }
    let trusting_old = nodes_where(input, |security| security.keys.contains(old_key));
    format!("copy the file to {trusting_old}, which still trust the old key")
}

fn token_command(action: &str, name: &impl ToString) -> ShellCommand {
    ShellCommand::new(format!("bitacora token {action}")).operands(&[name.to_string()])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bitacora_types::RaftId;

    use super::*;
    use crate::store::Member;

    fn run_check(
        find: fn(&DiagnosisInput<'_>) -> Option<Finding>,
        reported_security: [(&str, &[&str]); 3],
    ) -> Option<(&'static str, String)> {
        let member = |((insecure, keys), id): ((&str, &[&str]), u64)| {
            let name = format!("n{id}");
            let url: bitacora_types::NodeUrl = format!("http://{name}:5000").parse().unwrap();
            // In these tests, no node has restarted since it presented the old key.
            let retired_key = (keys.first() == Some(&"new")).then(|| "old".to_owned());
            let keys = keys.iter().map(|key| (*key).to_owned()).collect();
            let report = Report {
                node: name.clone(),
                cluster_id: Some("c".to_owned()),
                security: Some(Security {
                    insecure: insecure.to_owned(),
                    keys,
                    retired_key,
                    ..Security::default()
                }),
                ..Report::default()
            };
            let node = RaftId::new(id);
            let name = name.parse().unwrap();
            MemberReport {
                member: Arc::new(Member {
                    node,
                    name,
                    client_url: url.clone(),
                    url,
                    is_voter: true,
                }),
                leader_view: None,
                report: Ok(report),
                round_trip: Duration::ZERO,
                clock_ahead_ms: None,
            }
        };
        let members: Vec<_> = reported_security.into_iter().zip(1..).map(member).collect();
        let found = find(&DiagnosisInput {
            cluster: "c",
            members: &members,
            statuses: None,
            accepts_writes: true,
        })?;
        Some((
            found.code.leak(),
            format!("{}. {}", found.message, found.action),
        ))
    }

    #[test]
    fn each_step_of_a_secret_rotation_names_the_next_one() {
        let next =
            |keys: [&[&str]; 3]| run_check(unfinished_secret_rotation, keys.map(|keys| ("", keys)));
        let assert_advice = |keys, words: &str| {
            let (_, text) = next(keys).unwrap();
            assert!(text.contains(words), "{text}");
        };
        let old: &[&str] = &["old"];
        let new: &[&str] = &["new"];
        let first: &[&str] = &["old", "new"];
        let second: &[&str] = &["new", "old"];
        assert_eq!(next([old; 3]), None);
        assert_eq!(next([&[]; 3]), None);
        assert_advice(
            [old, first, &[]],
            "no cluster secret, but others have one: n3",
        );
        assert_advice([first, old, old], "copy the file to n2, n3");
        assert_advice([first; 3], "`bitacora secret swap`, or");
        assert_advice(
            [second, first, first],
            "to n2, n3, which still present the old key",
        );
        assert_advice([second; 3], ". `bitacora secret drop`;");
        assert_advice(
            [new, second, second],
            "to n2, n3, which still trust the old key",
        );
    }

    #[test]
    fn an_open_node_is_named_with_what_it_allows() {
        let found = |reported_security| run_check(unauthenticated_access, reported_security);
        assert_eq!(found([("", &[]); 3]), None);
        let (_, text) = found([("clients", &[]), ("", &[]), ("clients", &[])]).unwrap();
        assert!(text.contains("everybody who reaches n1, n3 can read and change all data."));
        let (_, text) = found([("clients", &[]), ("all", &[]), ("", &[])]).unwrap();
        assert!(text.contains("and act as a node"), "{text}");
    }
}
