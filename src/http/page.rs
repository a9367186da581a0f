//! The web page at `/`, which is compiled into the program.
//!
//! The page sends requests only to this node, by relative paths, so that it also works behind a
//! reverse proxy. Its content security policy forbids loading anything from other hosts and running
//! any other script. Text from the network never becomes markup.

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{
    CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY, X_FRAME_OPTIONS,
};

use crate::response::{HttpResponse, build_response};

const PAGE_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// A file of the web page: its path, media type and content.
pub type PageAsset = (&'static str, &'static str, &'static str);

pub(crate) const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

const STYLE: PageAsset = ("/page/style.css", CSS, include_str!("page/style.css"));
const ICON: PageAsset = ("/page/icon.svg", "image/svg+xml", include_str!("page/icon.svg"));
const TEXT: PageAsset = ("/page/text.js", JAVASCRIPT, include_str!("page/text.js"));
const PROBLEMS: PageAsset = ("/page/problems.js", JAVASCRIPT, include_str!("page/problems.js"));

const PAGE_ASSETS: [PageAsset; 12] = [
    ("/", HTML, include_str!("page/index.html")),
    STYLE,
    ICON,
    ("/page/main.js", JAVASCRIPT, include_str!("page/main.js")),
    ("/page/live.js", JAVASCRIPT, include_str!("page/live.js")),
    ("/page/model.js", JAVASCRIPT, include_str!("page/model.js")),
    ("/page/drawing.js", JAVASCRIPT, include_str!("page/drawing.js")),
    ("/page/details.js", JAVASCRIPT, include_str!("page/details.js")),
    ("/page/clients.js", JAVASCRIPT, include_str!("page/clients.js")),
    ("/page/charts.js", JAVASCRIPT, include_str!("page/charts.js")),
    PROBLEMS,
    TEXT,
];

/// The page of a Redis Cluster.
const CLUSTER_ASSETS: [PageAsset; 7] = [
    ("/", HTML, include_str!("page/cluster.html")),
    ("/page/cluster.css", CSS, include_str!("page/cluster.css")),
    ("/page/cluster.js", JAVASCRIPT, include_str!("page/cluster.js")),
    STYLE,
    ICON,
    PROBLEMS,
    TEXT,
];

/// Only `/help` loads this file.
const HELP_STYLE: PageAsset = ("/page/help.css", CSS, include_str!("page/help.css"));

pub fn find_asset(path: &str) -> Option<PageAsset> {
    PAGE_ASSETS.into_iter().chain([HELP_STYLE]).find(|(name, ..)| *name == path)
}

pub fn find_cluster_asset(path: &str) -> Option<PageAsset> {
    CLUSTER_ASSETS.into_iter().chain([HELP_STYLE]).find(|(name, ..)| *name == path)
}

pub fn asset_response((_, content_type, content): PageAsset) -> HttpResponse {
    page_response(content_type, Bytes::from_static(content.as_bytes()))
}

/// A response for a browser, with the headers that keep other sites from framing or reading it.
pub(crate) fn page_response(content_type: &'static str, content: Bytes) -> HttpResponse {
    let mut response = build_response(StatusCode::OK, content_type, content);
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(PAGE_SECURITY_POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    for name in ["cross-origin-opener-policy", "cross-origin-resource-policy"] {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static("same-origin"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The budget for all files of the page together, uncompressed.
    const MAX_BYTES: usize = 68 * 1024;

    fn all_assets() -> impl Iterator<Item = PageAsset> {
        PAGE_ASSETS.into_iter().chain(CLUSTER_ASSETS)
    }

    #[test]
    fn all_files_together_are_small() {
        let bytes: usize = PAGE_ASSETS.iter().map(|(.., content)| content.len()).sum();
        assert!(bytes <= MAX_BYTES, "{bytes} bytes");
    }

    #[test]
    fn no_asset_refers_to_another_host() {
        for (name, _, content) in all_assets() {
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
                let is_asset = all_assets().any(|(path, ..)| path[1..] == *value);
                let is_endpoint = ["status", "metrics", "transitions"].contains(&value);
                assert!(is_asset || is_endpoint || value.starts_with('#'), "{name}: {value}");
            }
        }
    }

    /// The page must not use these ways of turning text into HTML or script. The content security
    /// policy forbids them too, but this test finds them without a browser.
    #[test]
    fn no_text_becomes_markup_or_script() {
        for (name, _, content) in all_assets() {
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
}
