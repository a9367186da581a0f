//! The web page of a real hive in a real browser.

use hive_local::nodes::NodePart;
use hive_test_support::agreement::Agreement;
use hive_test_support::browser::Browser;
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait;
use hive_test_support::writer::Writer;

use crate::helpers::hive::Hive;

fn page_url(hive: &Hive, host: u8) -> String {
    format!("http://{}/", hive.http_addr(host))
}

/// Returns a line for each row of the table: address, role, Redis, and whether the node may be
/// drained, without the reason.
const TABLE_SCRIPT: &str = "[...document.querySelectorAll('#nodes tr')].map((row) => \
    [0, 1, 2, 5].map((at) => row.children[at].innerText.split(':')[0]).join('; '))";

/// Waits until the page of the node `own` shows this healthy hive.
#[track_caller]
fn wait_until_page_shows(browser: &mut Browser, hive: &Hive, own: u8, agreed: Agreement) {
    let mut expected = Vec::new();
    for host in 1..=3 {
        let role = if host == agreed.leader { "leader" } else { "follower" };
        let own_suffix = if host == own { " (this node)" } else { "" };
        let redis = if host == agreed.master { "● master" } else { "● replica, in sync" };
        expected.push(format!("{}; {role}{own_suffix}; {redis}; yes", hive.ip(host)));
    }
    let expected = serde_json::to_string(&expected).expect("JSON");
    browser.wait_until(&format!("JSON.stringify({TABLE_SCRIPT}) === {expected:?}"));
    let master = hive.redis_addr(agreed.master);
    assert_eq!(browser.text("#master"), master.to_string());
    wait::until("the page is live", || browser.text("#live") == "live");
    wait::until("any node may be drained", || {
        let advice = browser.text("#drain");
        advice.starts_with("yes") && !advice.contains([';', '('])
    });
    assert_text("page_drain_advice", browser.text("#drain"));
    // The drawing has a box for each node, and an arrow to each replica.
    assert_eq!(browser.eval("document.querySelectorAll('#drawing .node.good').length"), 3);
    assert_eq!(browser.eval("document.querySelectorAll('#drawing .feed.good').length"), 2);
    let drawn = browser.eval("document.querySelector('#drawing .master').textContent");
    let ip = hive.ip(agreed.master).to_string();
    assert!(drawn.as_str().is_some_and(|text| text.contains(&ip)), "{drawn}");
}

/// The page of a follower updates itself, without being loaded again.
#[test]
fn the_page_shows_a_failover_and_the_death_of_its_own_sidecar() {
    let Some(mut browser) = Browser::start() else { return };
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let own = hive.follower(before);
    let writer = Writer::start_slow(&hive, "load", &[hive.write_addr(own)]);
    browser.set_screen(1200, 900, "light");
    browser.open(&page_url(&hive, own));
    browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
    wait_until_page_shows(&mut browser, &hive, own, before);
    let rate =
        "/^[1-9].* k?B.s$/.test(document.querySelector('[data-key=writes] .legend').innerText)";
    browser.wait_until(rate);
    browser.eval("globalThis.marker = 'the same page'");
    // The first stop of the keyboard is a visible link that skips the header.
    browser.press_key("Tab");
    browser.wait_until(
        "document.activeElement.getBoundingClientRect().left >= 0 \
         && document.activeElement.className === 'skip'",
    );
    browser.screenshot("settled");
    browser.set_screen(320, 640, "dark");
    browser.wait_until("document.documentElement.scrollWidth <= 320");
    browser.screenshot("settled-phone-dark");
    browser.set_screen(1200, 900, "light");

    hive.kill(before.master, NodePart::Both);
    let after = hive.wait_until_stable();
    let (from, to) = (hive.redis_addr(before.master), hive.redis_addr(after.master));
    let reported = format!(
        "document.querySelector('#timeline .failover .what')?.innerText === '{from} → {to}'"
    );
    browser.wait_until(&reported);
    browser.wait_until(&format!("document.querySelector('#master').innerText === '{to}'"));
    let old_master = hive.ip(before.master);
    let silent = format!("document.querySelector('#problems').innerText.includes('{old_master}')");
    browser.wait_until(&silent);
    let reason = browser.text("#why");
    assert!(has_words(&reason, &["failover", &from.to_string()]), "{reason}");
    // An unknown loss has the state `warn`.
    browser.wait_until("['good', 'bad'].includes(document.querySelector('#loss').dataset.state)");
    let table = browser.eval(TABLE_SCRIPT);
    let mut rows = table.as_array().expect("rows").iter().filter_map(|row| row.as_str());
    assert_text(
        "page_dead_master",
        rows.find(|it| it.starts_with(&format!("{old_master};"))).expect("a row"),
    );
    browser.screenshot("failover");

    hive.restart(before.master, NodePart::Both);
    let recovered = hive.wait_until_stable();
    wait_until_page_shows(&mut browser, &hive, own, recovered);
    assert_eq!(browser.eval("globalThis.marker"), "the same page", "the page was loaded again");
    drop(writer);

    hive.kill(own, NodePart::Sidecar);
    browser.wait_until("!document.querySelector('#lost').hidden");
    assert_text("page_dead_sidecar", browser.text("#live"));
    let links = "[...document.querySelectorAll('#lost-links a')].map((it) => it.href).join()";
    let others = (1..=3).filter(|host| *host != own).map(|host| page_url(&hive, host));
    assert_eq!(browser.eval(links), others.collect::<Vec<_>>().join(","));
    // Without news from its node, the page must not claim that draining is safe.
    assert_text("drain_of_a_lost_node", browser.text("#drain"));
    assert!(!browser.eval(TABLE_SCRIPT).to_string().contains("yes: "));
    browser.screenshot("lost");
    hive.restart(own, NodePart::Sidecar);
    hive.wait_until_stable();
    browser.wait_until("document.querySelector('#lost').hidden");
    wait::until("the page is live again", || browser.text("#live") == "live");
    assert_eq!(browser.errors(), [] as [&str; 0]);
}
