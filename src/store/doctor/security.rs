//! Finds nodes that accept unauthenticated clients, nodes that do not have the same cluster secret,
//! files that cannot be reloaded, and tokens and certificates that expire soon.

use bitacora_api::{ExpiringToken, Security};

use super::{DiagnosisInput, Finding, MemberReport, Report, Severity};

/// A certificate is reported this long before it expires, as by `BitacoraCertificateExpires`.
const CERTIFICATE_WARNING_MS: u64 = 14 * 24 * 3_600_000;

/// The reported settings of each node, with its name.
fn reported_security<'a>(
    input: &'a DiagnosisInput<'_>,
) -> impl Iterator<Item = (&'a str, &'a Security)> {
    let reports = input
        .members
        .iter()
        .filter_map(|member| member.verified_report(input.cluster));
    reports.filter_map(|report| Some((report.node.as_str(), report.security.as_ref()?)))
}

fn names<'a>(nodes: impl Iterator<Item = (&'a str, &'a Security)>) -> String {
    nodes.map(|(name, _)| name).collect::<Vec<_>>().join(", ")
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
    let open = || reported_security(input).filter(|(_, security)| !security.insecure.is_empty());
    let (_, widest) = open().min_by_key(|(_, security)| &security.insecure)?;
    let (what, severity) = match widest.insecure.as_str() {
        "all" => (
            "read and change all data, and act as a node",
            Severity::Warning,
        ),
        _ => ("read and change all data", Severity::Note),
    };
    // All have the same secret, and no other one.
    let is_ready = reported_security(input).all(|(_, security)| security.keys.len() == 1)
        && unfinished_secret_rotation(input).is_none();
    let next = if is_ready {
        "all nodes have the same cluster secret, and use TLS between each other. When all clients \
         use https:// and tokens, start the nodes without the option insecure"
    } else {
        "if these nodes are not for tests, follow docs/guides/security.md: \
         first give all nodes a cluster \
         secret"
    };
    Some(severity.finding(
        "insecure",
        format!("everybody who reaches {} can {what}", names(open())),
        next,
    ))
}

/// Tokens expire soon, according to the node with the newest state.
pub(super) fn expiring_tokens(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let reports = input
        .members
        .iter()
        .filter_map(|member| member.verified_report(input.cluster));
    let newest = reports.max_by_key(|report| report.applied_index)?;
    let tokens = &newest.security.as_ref()?.expiring_tokens;
    let name = &tokens.first()?.name;
    let describe =
        |it: &ExpiringToken| format!("{} in {}", it.name, hours_or_days(it.remaining_ms));
    let tokens: Vec<_> = tokens.iter().map(describe).collect();
    Some(Severity::Warning.finding(
        "token_expires",
        format!(
            "tokens expire soon, and then their clients are refused: {}",
            tokens.join(", ")
        ),
        format!(
            "for each one: extend it with `bitacora token renew {name}`, replace it with \
             `bitacora token rotate {name}`, or revoke it if no client uses it"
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
    let describe = |(name, at_ms): (&str, Option<u64>)| match at_ms?.checked_sub(now_ms) {
        None => Some(format!("{name} has expired")),
        Some(CERTIFICATE_WARNING_MS..) => None,
        Some(remaining_ms) => Some(format!("{name} expires in {}", hours_or_days(remaining_ms))),
    };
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
    let found: Vec<_> = expiries.into_iter().filter_map(describe).collect();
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
    let (_, one) = reported_security(input).max_by_key(|(_, security)| security.keys.len())?;
    if one.keys.is_empty()
        || reported_security(input)
            .all(|(_, security)| security.keys == one.keys && one.keys.len() == 1)
    {
        return None;
    }
    let without = || reported_security(input).filter(|(_, security)| security.keys.is_empty());
    if without().next().is_some() {
        return Some(Severity::Warning.finding(
            "secret_missing",
            format!(
                "these nodes have no cluster secret, but others have one: {}",
                names(without())
            ),
            "start them with --cluster-secret-file and the same file",
        ));
    }
    let describe = |(name, security): (&str, &Security)| {
        let (first, others) = security
            .keys
            .split_first()
            .map_or(("", &[][..]), |(a, b)| (a.as_str(), b));
        let also = if others.is_empty() {
            String::new()
        } else {
            format!(" and trusts {}", others.join(", "))
        };
        format!("{name} presents {first}{also}")
    };
    let what = format!(
        "the cluster secret is being changed: {}",
        reported_security(input)
            .map(describe)
            .collect::<Vec<_>>()
            .join("; ")
    );
    Some(Severity::Note.finding("secret_rotation", what, next_rotation_step(input, one)))
}

/// `one` is a node with the most keys.
fn next_rotation_step(input: &DiagnosisInput<'_>, one: &Security) -> String {
    let nodes = || reported_security(input);
    let those =
        |is_named: &dyn Fn(&Security) -> bool| names(nodes().filter(|(_, it)| is_named(it)));
    // A node with one key may lack the new one, or may have dropped the old one already.
    let is_retired = |key: &&String| nodes().any(|(_, it)| it.retired_key.as_ref() == Some(key));
    let old = one.keys.iter().find(is_retired);
    let knows_all = |it: &Security| {
        nodes()
            .flat_map(|(_, other)| &other.keys)
            .all(|key| it.keys.contains(key))
    };
    let lacking = those(&|it| !knows_all(it));
    let presenting_old = those(&|it| old.is_some() && it.keys.first() == old);
    let present_the_same = nodes().all(|(_, it)| it.keys.first() == one.keys.first());
    match old {
        Some(_) if !presenting_old.is_empty() => {
            format!("copy the file to {presenting_old}, which still present the old key")
        }
        Some(_) if lacking.is_empty() => {
            "`bitacora secret drop`; then copy the file to all nodes".to_owned()
        }
        Some(old) => {
            let trusting = those(&|it| it.keys.contains(old));
            format!("copy the file to {trusting}, which still trust the old key")
        }
        None if !lacking.is_empty() => {
            format!("copy the file to {lacking}: all nodes must have it before the next step")
        }
        None if present_the_same => {
            "`bitacora secret swap`, or `bitacora secret drop` if you have \
             done that; then copy the file to all nodes"
                .to_owned()
        }
        None => "copy the file to the nodes that still present the old key".to_owned(),
    }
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
        let [old, new]: [&[&str]; 2] = [&["old"], &["new"]];
        let [first, second]: [&[&str]; 2] = [&["old", "new"], &["new", "old"]];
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
