//! `GET /backup`: needs the secret, and never looks complete if the copy is not.

use hive_dataset::backup::api::{Download, Found};
use hive_redis::rdb::Part;

use super::*;

/// The answer to a request for this path, when the node has found this.
async fn answer(site: &mut Site, path: &str, found: Found) -> String {
    let asked = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    let node = async {
        let wanted = site.wanted.recv().await.expect("a request");
        assert_eq!(wanted.fresh, path.contains("fresh"), "{path}");
        assert!(wanted.found.send(found).is_ok(), "the client waits");
    };
    tokio::join!(exchange(site.http.addr, asked.as_bytes()), node).0
}

fn copy(bytes: Option<u64>, parts: Vec<Part>) -> Found {
    let (sender, receiver) = mpsc::channel(8);
    parts.into_iter().for_each(|part| sender.try_send(part).expect("room"));
    Found::Here(Download { name: "backup_x.rdb".to_owned(), bytes, parts: receiver })
}

#[tokio::test]
async fn a_copy_arrives_with_its_name_and_only_a_whole_one_has_an_end() {
    let mut site = Site::start();
    let parts = || vec![Part::Bytes(b"REDIS".to_vec()), Part::Bytes(b"0011".to_vec())];
    let whole = parts().into_iter().chain([Part::End]).collect();
    let said = answer(&mut site, "/backup", copy(Some(9), whole)).await;
    assert!(said.starts_with("HTTP/1.1 200 OK\r\n"), "{said}");
    assert!(said.contains("filename=\"backup_x.rdb\""), "{said}");
    assert!(said.contains("content-length: 9\r\n") && said.ends_with("REDIS0011"), "{said}");

    let whole = parts().into_iter().chain([Part::End]).collect();
    let said = answer(&mut site, "/backup?fresh", copy(None, whole)).await;
    assert!(said.ends_with("\r\n0\r\n\r\n"), "{said}");
    let cut = vec![Part::Bytes(vec![b'x'; 1 << 20]), Part::Bytes(b"REDIS".to_vec())];
    let said = answer(&mut site, "/backup?fresh", copy(None, cut)).await;
    assert!(said.contains("xxxx") && !said.ends_with("\r\n0\r\n\r\n"), "{}", said.len());
}

#[tokio::test]
async fn a_client_learns_where_the_copy_is_or_why_there_is_none() {
    let mut site = Site::start();
    let port = site.http.addr.port();
    let said = answer(&mut site, "/backup", Found::Elsewhere([10, 0, 0, 7].into())).await;
    assert!(said.starts_with("HTTP/1.1 307 "), "{said}");
    assert!(said.contains(&format!("location: http://10.0.0.7:{port}/backup\r\n")), "{said}");
    let said = answer(&mut site, "/backup", Found::Later("a reason".to_owned())).await;
    assert!(said.starts_with("HTTP/1.1 503 ") && said.contains("retry-after: "), "{said}");
    let said = answer(&mut site, "/backup", Found::Missing("a reason".to_owned())).await;
    assert!(said.starts_with("HTTP/1.1 404 ") && said.contains("a reason"), "{said}");
}

#[tokio::test]
async fn the_data_needs_the_secret() {
    let secrets = Secrets::parse("the-secret-of-this-test").expect("a secret");
    let mut site = Site::with(LOCAL, secrets);
    assert_eq!(site.code("/backup").await, 401);
    assert_eq!(site.code("/backup?fresh").await, 401);
    assert_eq!(request(site.http.addr, "POST", "/backup").await.0, 405);
    assert!(site.wanted.try_recv().is_err(), "the node has heard of it");
}
