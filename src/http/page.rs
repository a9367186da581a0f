//! The web page at `/`, and the help texts to which it links. Both are compiled into the program.
//!
//! The page sends requests only to this node, by relative paths, so that it also works behind a
//! reverse proxy. Its content security policy forbids loading anything from other hosts and running
//! any other script. Text from the network never becomes markup.

use bytes::Bytes;
use hive_status::problem::{Code, ProblemInfo};
use hyper::StatusCode;
use hyper::header::{
    CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY, X_FRAME_OPTIONS,
};

use crate::response::{HttpResponse, build_response, text_response};

const PAGE_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// A file of the web page: its path, media type and content.
pub type PageAsset = (&'static str, &'static str, &'static str);

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

const PAGE_ASSETS: [PageAsset; 11] = [
    ("/", HTML, include_str!("page/index.html")),
    ("/page/style.css", CSS, include_str!("page/style.css")),
    ("/page/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/page/main.js", JAVASCRIPT, include_str!("page/main.js")),
    ("/page/live.js", JAVASCRIPT, include_str!("page/live.js")),
    ("/page/model.js", JAVASCRIPT, include_str!("page/model.js")),
    ("/page/drawing.js", JAVASCRIPT, include_str!("page/drawing.js")),
    ("/page/details.js", JAVASCRIPT, include_str!("page/details.js")),
    ("/page/clients.js", JAVASCRIPT, include_str!("page/clients.js")),
    ("/page/charts.js", JAVASCRIPT, include_str!("page/charts.js")),
    ("/page/text.js", JAVASCRIPT, include_str!("page/text.js")),
];

pub fn find_asset(path: &str) -> Option<PageAsset> {
    PAGE_ASSETS.into_iter().find(|(name, ..)| *name == path)
}

/// Serves a file of the page, with the headers that keep other sites from framing or reading it.
pub fn asset_response((_, content_type, content): PageAsset) -> HttpResponse {
    let mut response =
        build_response(StatusCode::OK, content_type, Bytes::from_static(content.as_bytes()));
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(PAGE_SECURITY_POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    for name in ["cross-origin-opener-policy", "cross-origin-resource-policy"] {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static("same-origin"));
    }
    response
}

/// `GET /help?problem=CODE` explains a problem as plain text.
pub const HELP_PATH: &str = "/help";

macro_rules! documents {
    ($($name:literal)+) => {
        /// The files of `docs/` to which [`ProblemInfo::docs_link`] can point.
        const DOCUMENTS: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../docs/", $name)))),+];
    };
}

documents! {
    "connect/tls.md" "operate/backup.md" "operate/maintenance.md" "operate/migrate.md"
    "operate/restore.md" "operate/rotation.md" "operate/standby.md" "operate/troubleshooting.md"
    "operate/upgrade.md" "reference/guarantees.md" "reference/redis.md" "start/install.md"
    "start/production.md" "start/should-i-use-it.md"
}

/// The explanation of the problem with this code, and its section of the documentation. The
/// documentation is compiled in, so it fits the version and needs no internet.
pub fn help_response(problem: &str) -> HttpResponse {
    match Code::entries().iter().find(|entry| entry.id == problem) {
        Some(entry) => text_response(StatusCode::OK, &explain_problem(entry)),
        None => text_response(StatusCode::NOT_FOUND, "there is no such problem\n"),
    }
}

fn explain_problem(entry: &ProblemInfo) -> String {
    let ProblemInfo { template, meaning, advice, docs_link, .. } = entry;
    let template = template.replace("{}", "...");
    let mut explanation = format!("{template}\n\nMeaning: {meaning}.\n\nWhat to do: {advice}.\n");
    if let Some(section) = docs_section(docs_link) {
        explanation += &format!("\nFrom docs/{docs_link}:\n\n{section}");
    }
    explanation
}

/// The section of a document that a link such as `operate/standby.md#promote` leads to.
fn docs_section(docs_link: &str) -> Option<String> {
    let (name, anchor) = docs_link.split_once('#').unwrap_or((docs_link, ""));
    let (_, document) = DOCUMENTS.iter().find(|(file, _)| *file == name)?;
    let level = |line: &str| line.split(' ').next().filter(|it| it.starts_with('#')).map(str::len);
    let mut lines = document.lines().skip_while(|line| {
        level(line).is_none_or(|_| !anchor.is_empty() && heading_anchor(line) != anchor)
    });
    let heading = lines.next()?;
    let heading_level = level(heading)?;
    let rest = lines.take_while(|line| level(line).is_none_or(|it| it > heading_level));
    Some([heading].into_iter().chain(rest).map(|line| format!("{line}\n")).collect())
}

/// The anchor that GitHub and other Markdown viewers derive from a heading.
fn heading_anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let allowed = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    allowed.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The budget for all files of the page together, uncompressed.
    const MAX_BYTES: usize = 64 * 1024;

    #[test]
    fn all_files_together_are_small() {
        let bytes: usize = PAGE_ASSETS.iter().map(|(.., content)| content.len()).sum();
        assert!(bytes <= MAX_BYTES, "{bytes} bytes");
    }

    #[test]
    fn no_asset_refers_to_another_host() {
        for (name, _, content) in PAGE_ASSETS {
            // The SVG namespace looks like a URL, but no browser fetches it.
            let content = content.replace("http://www.w3.org/2000/svg", "");
            for (at, _) in content.match_indices("//") {
                let before = content[..at].chars().next_back();
                let after = content[at + 2..].chars().next();
                let comment = before != Some(':') && after.is_none_or(char::is_whitespace);
                // A link to the page of another node is built from that node's address.
                let peer =
                    content[..at + 2].ends_with("`http://") && content[at + 2..].starts_with("${");
                assert!(comment || peer, "{name}: {}", &content[at.saturating_sub(30)..at + 2]);
            }
            for (at, _) in content.match_indices("src=").chain(content.match_indices("href=")) {
                let value = content[at..].split('"').nth(1).unwrap_or_default();
                let is_asset = PAGE_ASSETS.iter().any(|(path, ..)| path[1..] == *value);
                let is_endpoint = ["status", "metrics", "transitions"].contains(&value);
                assert!(is_asset || is_endpoint || value.starts_with('#'), "{name}: {value}");
            }
        }
    }

    /// The page must not use these ways of turning text into HTML or script. The content security
    /// policy forbids them too, but this test finds them without a browser.
    #[test]
    fn no_text_becomes_markup_or_script() {
        for (name, _, content) in PAGE_ASSETS {
            for word in [
                "innerHTML",
                "outerHTML",
                "insertAdjacentHTML",
                "document.write",
                "DOMParser",
                "eval(",
                "new Function",
                "style=",
                "onclick=",
                "onload=",
                "<style",
                "<script>",
            ] {
                assert!(!content.contains(word), "{name} has {word}");
            }
        }
    }

    #[test]
    fn the_policy_allows_nothing_inline_and_nothing_foreign() {
        assert!(PAGE_SECURITY_POLICY.starts_with("default-src 'none'; "));
        for word in ["unsafe", "http", "*", "data:", "blob:"] {
            assert!(!PAGE_SECURITY_POLICY.contains(word), "{word}");
        }
        assert!(PAGE_SECURITY_POLICY.contains("frame-ancestors 'none'"));
    }

    #[test]
    fn every_problem_has_the_section_that_it_names() {
        for entry in Code::entries() {
            let explanation = explain_problem(entry);
            assert!(explanation.contains(entry.advice), "{explanation}");
            assert_eq!(
                explanation.contains("From docs/"),
                !entry.docs_link.is_empty(),
                "{}",
                entry.docs_link
            );
        }
    }

    #[test]
    fn a_section_ends_with_the_next_of_its_level() {
        let section = docs_section("operate/maintenance.md#pause-failovers").expect("a section");
        assert!(
            section.starts_with("## Pause failovers\n") && section.contains("redis-hive pause")
        );
        assert_eq!(section.matches("\n## ").count(), 0, "{section}");
        assert_eq!(heading_anchor("### `--sync-replicas`: two modes"), "--sync-replicas-two-modes");
    }
}
