//! The reason that the page gives when there is no master.

use hive_status::RouteKind;
use hive_status::problem::{Code, Problem};

use super::browser::Browser;
use super::page::{SOON, told, url};
use super::*;

/// Without a quorum no election can succeed, so the page must not let people wait for one.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_quorum_is_not_called_an_election() {
    let Some(mut browser) = Browser::start() else { return };
    let site = Site::start();
    let without_master = |problems: &[Problem]| {
        site.set(|status| {
            (status.master, status.route) = (None, RouteKind::Hold);
            status.diagnosis = told(problems);
        });
    };
    let no_leader = Problem::new(Code::NoLeader, &[]);
    let no_quorum = Problem::new(Code::NoQuorum, &[&"10.0.0.2", &"only 1 node is reachable"]);
    without_master(&[no_leader.clone(), no_quorum.clone()]);
    tokio::task::block_in_place(|| {
        browser.open(&url(&site));
        browser.until("document.querySelector('#master')?.innerText === 'none'", SOON);
        assert_eq!(browser.text("#why"), no_quorum.to_string());
        without_master(&[no_leader]);
        browser.until("document.querySelector('#why').innerText.includes('an election')", SOON);
        assert_eq!(browser.complaints(), [] as [&str; 0]);
    });
}
