//! Resolves the URLs at which the cluster members are reachable from this machine.

use std::collections::BTreeMap;

use bitacora_client::Client;
use bitacora_client::responses::Cluster;

/// The URL of each member, by name. A URL that the user has given replaces the one that the member
/// advertises: outside of a container, the advertised URL may not work.
pub async fn resolve_member_urls(client: &Client, cluster: &Cluster) -> BTreeMap<String, String> {
    let listed = cluster.members.iter();
    let mut urls: BTreeMap<String, String> = listed
        .filter_map(|member| Some((member.name.clone(), client.member_url(member).ok()?)))
        .collect();
    let heartbeats = client.heartbeats().await;
    let given = client.urls().iter().zip(heartbeats).filter_map(|(url, heartbeat)| {
        let heartbeat = heartbeat.ok()?;
        // Another cluster may run at one of the default URLs.
        let is_member = heartbeat.cluster_id == cluster.cluster_id;
        Some((heartbeat.node, url.clone())).filter(|_| is_member)
    });
    urls.extend(given);
    urls
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bitacora_client::responses::ListedMember;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_node_of_another_cluster_is_not_taken_for_the_member_of_the_same_name() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let other = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.readable().await.unwrap();
            let beat = r#"{"node":"node1","cluster_id":"other"}"#;
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", beat.len());
            stream.write_all(format!("{head}{beat}").as_bytes()).await.unwrap();
            stream
        };
        let client = Client::new([url], Duration::from_secs(5)).unwrap();
        let (name, url) = ("node1".to_owned(), "http://host1:5000".to_owned());
        let listed = vec![ListedMember { name, url, ..ListedMember::default() }];
        let cluster =
            Cluster { cluster_id: Some("mine".into()), members: listed, ..Cluster::default() };
        let (found, _) = tokio::join!(resolve_member_urls(&client, &cluster), other);
        assert_eq!(found["node1"], "http://host1:5000");
    }
}
