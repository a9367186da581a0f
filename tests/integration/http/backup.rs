//! `GET /backup`: needs the secret, and never looks complete if the copy is not.

use hive_dataset::backup::{BackupDownload, BackupLookup};
use hive_redis::rdb::RdbChunk;

use super::*;

/// The answer to a request for this path, when the node has found this.
async fn request_backup(server: &mut TestServer, path: &str, found: BackupLookup) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    let node = async {
        let backup_request = server.backup_rx.recv().await.expect("a request");
        assert_eq!(backup_request.fresh, path.contains("fresh"), "{path}");
        assert!(backup_request.reply.send(found).is_ok(), "the client waits");
    };
    tokio::join!(exchange(server.http.addr, request.as_bytes()), node).0
}

fn backup_download(bytes: Option<u64>, parts: Vec<RdbChunk>) -> BackupLookup {
    let (sender, receiver) = mpsc::channel(8);
    parts.into_iter().for_each(|part| sender.try_send(part).expect("room"));
    BackupLookup::Local(BackupDownload { name: "backup_x.rdb".to_owned(), bytes, chunks: receiver })
}

#[tokio::test]
async fn a_copy_arrives_with_its_name_and_only_a_whole_one_has_an_end() {
    let mut server = TestServer::start();
    let parts = || vec![RdbChunk::Bytes(b"REDIS".to_vec()), RdbChunk::Bytes(b"0011".to_vec())];
    let complete = parts().into_iter().chain([RdbChunk::End]).collect();
    let response = request_backup(&mut server, "/backup", backup_download(Some(9), complete)).await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("filename=\"backup_x.rdb\""), "{response}");
    assert!(
        response.contains("content-length: 9\r\n") && response.ends_with("REDIS0011"),
        "{response}"
    );

    let complete = parts().into_iter().chain([RdbChunk::End]).collect();
    let response =
        request_backup(&mut server, "/backup?fresh", backup_download(None, complete)).await;
    assert!(response.ends_with("\r\n0\r\n\r\n"), "{response}");
    let truncated = vec![RdbChunk::Bytes(vec![b'x'; 1 << 20]), RdbChunk::Bytes(b"REDIS".to_vec())];
    let response =
        request_backup(&mut server, "/backup?fresh", backup_download(None, truncated)).await;
    assert!(
        response.contains("xxxx") && !response.ends_with("\r\n0\r\n\r\n"),
        "{}",
        response.len()
    );
}

#[tokio::test]
async fn a_client_learns_where_the_copy_is_or_why_there_is_none() {
    let mut server = TestServer::start();
    let port = server.http.addr.port();
    let response =
        request_backup(&mut server, "/backup", BackupLookup::Redirect([10, 0, 0, 7].into())).await;
    assert!(response.starts_with("HTTP/1.1 307 "), "{response}");
    assert!(
        response.contains(&format!("location: http://10.0.0.7:{port}/backup\r\n")),
        "{response}"
    );
    let response =
        request_backup(&mut server, "/backup", BackupLookup::RetryLater("a reason".to_owned()))
            .await;
    assert!(
        response.starts_with("HTTP/1.1 503 ") && response.contains("retry-after: "),
        "{response}"
    );
    let response =
        request_backup(&mut server, "/backup", BackupLookup::Missing("a reason".to_owned())).await;
    assert!(response.starts_with("HTTP/1.1 404 ") && response.contains("a reason"), "{response}");
}

#[tokio::test]
async fn the_data_needs_the_secret() {
    let secrets = Secrets::parse("the-secret-of-this-test").expect("a secret");
    let mut server = TestServer::start_with(LOCALHOST, secrets);
    assert_eq!(server.status_code("/backup").await, 401);
    assert_eq!(server.status_code("/backup?fresh").await, 401);
    assert_eq!(http_request(server.http.addr, "POST", "/backup").await.0, 405);
    assert!(server.backup_rx.try_recv().is_err(), "the node has heard of it");
}
