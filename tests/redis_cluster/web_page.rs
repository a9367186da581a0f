//! The web page of a real cluster in a real browser.

use hive_cluster::rules::ClaimReason;
use hive_local::nodes::{HTTP_PORT, NodePart};
use hive_test_support::browser::Browser;
use hive_test_support::cluster::{Cluster, options};
use hive_test_support::snapshots::Texts;

#[track_caller]
fn wait_for_text(browser: &mut Browser, selector: &str, text: &str) {
    browser
        .wait_until(&format!("document.querySelector({selector:?})?.innerText.includes({text:?})"));
}

#[test]
fn the_page_shows_shards_machines_a_resize_an_outage_and_the_death_of_its_sidecar() {
    let (Some(mut browser), Some(options)) = (Browser::start(), options(&[])) else { return };
    let mut cluster = Cluster::new(options);
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.machine = format!("worker-{}", index % 3);
    }
    cluster.start_until_complete();
    cluster.write_keys("key", 30);
    browser.set_screen(1200, 800, "light");
    browser.open(&format!("http://{}:{HTTP_PORT}/", cluster.nodes[0].ip));
    browser.wait_until("document.querySelectorAll('#shards tr').length === 3 && !document.querySelector('#problem-list li')");
    let mut texts = Texts::new("web_page");
    texts.add("the summary", browser.text("#summary"));
    let master = cluster.roles(1).0;
    let row = browser.text("#shards tr:nth-child(2)");
    let expected =
        ["5,461", &cluster.nodes[master].name, "replica, 127.", ClaimReason::NewCluster.cause()];
    assert!(expected.iter().all(|text| row.contains(text)), "{row}");
    assert_eq!(browser.eval("document.querySelectorAll('#slots path:not(.down)').length"), 3);
    assert_eq!(browser.eval("document.querySelectorAll('#machines section').length"), 3);
    assert_eq!(browser.text("#machines h3"), "worker-0 · 1 master");
    assert_eq!(browser.eval("document.querySelector('#resize').hidden"), true);
    browser.screenshot("cluster-healthy");

    // The new shard has no nodes, so the resize stays at its beginning.
    cluster.set_shards(4).unwrap();
    wait_for_text(&mut browser, "#resize", "4,096");
    wait_for_text(&mut browser, "#machines", "shard3-1: missing");
    assert_eq!(browser.eval("document.querySelector('#resize-bar').value"), 12288);
    for node in cluster.all() {
        if cluster.nodes[node].shard == 2 {
            cluster.nodes[node].kill(NodePart::Redis);
        }
    }
    wait_for_text(&mut browser, "#summary", "5,461");
    browser.wait_until("!!document.querySelector('#problem-list a[href$=redis-gone]')");
    // The steps of all problems but the first are folded.
    browser.wait_until(
        "document.querySelector('#problem-list').textContent\
         .includes('kubectl logs shard2-0 -c redis --previous')",
    );
    let help = "fetch(document.querySelector('a[href$=redis-gone]').href).then((it) => it.text())";
    let help = browser.eval(help).to_string();
    assert!(help.contains("docs/reference/cluster.md#"), "{help}");
    wait_for_text(&mut browser, "#shards tr:nth-child(3)", "✕ no");
    browser.set_screen(1200, 800, "dark");
    browser.screenshot("cluster-outage");
    browser.set_screen(375, 700, "light");
    browser.wait_until("document.documentElement.scrollWidth <= 375");
    browser.screenshot("cluster-phone");

    cluster.nodes[0].kill(NodePart::Sidecar);
    browser.wait_until("!document.querySelector('#lost').hidden");
    texts.add("a dead sidecar", browser.text("#live"));
    let link = browser.eval("document.querySelector('#lost-links a').href");
    assert_eq!(link, format!("http://{}:{HTTP_PORT}/", cluster.nodes[1].ip));
    assert_eq!(browser.errors(), [] as [String; 0]);
}
