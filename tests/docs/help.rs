//! The parts of the manual that a node serves at `/help`.

use std::collections::BTreeSet;

use hive_http::help::{Help, help_response};
use hive_status::problem::Code;
use hyper::header::{ACCEPT, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderValue};

fn help(query: &str) -> Help {
    Help::find(Some(query)).unwrap_or_else(|| panic!("no help for {query}"))
}

#[test]
fn every_problem_has_the_section_that_it_names() {
    for entry in Code::entries() {
        let text = help(&format!("problem={}", entry.id)).markdown;
        assert!(text.contains(&entry.code.explanation()), "{text}");
        assert_eq!(text.contains("From docs/"), !entry.docs_link.is_empty(), "{}", entry.docs_link);
    }
}

#[test]
fn a_section_ends_with_the_next_of_its_level() {
    let text = help("problem=paused").markdown;
    assert!(text.contains("\n## Pause failovers\n") && text.contains("redis-hive pause"), "{text}");
    assert_eq!(text.matches("\n## ").count(), 1, "{text}");
}

#[test]
fn a_browser_gets_html_and_other_clients_get_text() {
    let browser = "text/html,application/xhtml+xml,*/*;q=0.8";
    for (accept, expected) in [(browser, "text/html"), ("*/*", "text/plain")] {
        let request = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
        let response = help_response(Some("problem=paused"), &request);
        let headers = response.headers();
        assert!(headers[CONTENT_TYPE].as_bytes().starts_with(expected.as_bytes()), "{headers:?}");
        assert_eq!(headers.contains_key(CONTENT_SECURITY_POLICY), accept == browser);
        for query in [None, Some("problem=none"), Some("page=../Cargo.toml"), Some("page=")] {
            assert_eq!(help_response(query, &request).status(), 404, "{query:?}");
        }
    }
}

#[test]
fn tables_commands_and_links_are_rendered() {
    let html = help("page=operate/troubleshooting.md").to_html();
    for part in [
        "<h1 id=\"troubleshoot\">Troubleshoot</h1>",
        "<table>",
        "<pre><code class=\"language-sh\">kubectl get pods",
        "<a href=\"help?page=connect/clients.md#errors\">Errors</a>",
        // The node lacks the page of this link.
        "and Problems lists",
    ] {
        assert!(html.contains(part), "no {part} in {html}");
    }
}

#[test]
fn every_link_that_a_reader_can_reach_leads_to_a_page_and_its_heading() {
    let mut unread: Vec<String> =
        Code::entries().iter().map(|entry| format!("problem={}", entry.id)).collect();
    let mut seen = BTreeSet::new();
    while let Some(link) = unread.pop() {
        let (query, anchor) = link.split_once('#').unwrap_or((&link, ""));
        let html = help(query).to_html();
        assert!(anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\"")), "{link}");
        assert_eq!(html.matches("<a ").count(), html.matches("</a>").count(), "{link}");
        let links = html.split("href=\"help?").skip(1).filter_map(|rest| rest.split('"').next());
        unread.extend(links.map(str::to_owned).filter(|link| seen.insert(link.clone())));
    }
    assert!(seen.len() > 30, "{seen:?}");
}
