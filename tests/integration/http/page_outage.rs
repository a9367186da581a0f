//! The reason that the page gives when there is no master.

use hive_status::RouteKind;
use hive_status::problem::{Code, Problem};
use hive_test_support::browser::Browser;

use super::page::{diagnoses, page_url};
use super::*;

/// Without a quorum no election can succeed, so the page must not let people wait for one.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_quorum_is_not_called_an_election() {
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::start();
    let without_master = |problems: &[Problem]| {
        server.set_status(|status| {
            (status.master, status.route) = (None, RouteKind::Hold);
            status.diagnosis = diagnoses(problems);
        });
    };
    let no_leader = Problem::new(Code::NoLeader, &[]);
    let no_quorum = Problem::new(Code::NoQuorum, &[&"10.0.0.2", &"only 1 node is reachable"]);
    without_master(&[no_leader.clone(), no_quorum.clone()]);
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&server));
        browser.wait_until("document.querySelector('#master')?.innerText === 'none'");
        assert_eq!(browser.text("#why"), no_quorum.to_string());
        without_master(&[no_leader]);
        browser.wait_until("document.querySelector('#why').innerText.includes('an election')");
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}
