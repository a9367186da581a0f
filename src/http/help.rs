//! `GET /help`: the explanation of a problem (`?problem=CODE`), or a page of the manual
//! (`?page=operate/backup.md`). Browsers get HTML, and other clients the Markdown.
//!
//! The manual is compiled in, so it fits the version and needs no internet. The query only selects
//! a text: no part of it appears in the response.

use hive_status::problem::{Code, ProblemInfo};
use hyper::StatusCode;
use hyper::header::HeaderMap;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::page::{HTML, page_response};
use crate::response::{HttpResponse, accepts, text_response};
use crate::server::query_parameter;

pub const HELP_PATH: &str = "/help";

macro_rules! pages {
    ($($name:literal)+) => {
        /// The files of `docs/` to which [`ProblemInfo::docs_link`] can point, and those to which
        /// they link most.
        const PAGES: &[(&str, &str)] = &[$(($name, include_str!(concat!("../../docs/", $name)))),+];
    };
}

pages! {
    "cluster/backup.md" "cluster/install.md" "cluster/maintenance.md"
    "cluster/migrate.md" "cluster/overview.md" "cluster/resize.md"
    "cluster/tls.md" "cluster/troubleshooting.md" "cluster/upgrade.md"
    "connect/clients.md" "connect/tls.md" "connect/users.md" "operate/backup.md"
    "operate/maintenance.md" "operate/migrate.md" "operate/restore.md" "operate/rotation.md"
    "operate/standby.md" "operate/troubleshooting.md" "operate/upgrade.md" "operate/volumes.md"
    "reference/data-transfers.md" "reference/guarantees.md" "reference/redis.md" "runbook.md"
    "reference/cluster.md" "reference/import-failures.md" "reference/upgrades.md"
    "reference/lost-writes.md"
    "reference/volumes.md" "operate/cluster.md" "operate/volumes-kubernetes.md"
    "operate/forgotten-values.md"
    "start/install.md" "start/modes.md" "start/production.md" "start/should-i-use-it.md"
}

pub fn help_response(query: Option<&str>, headers: &HeaderMap) -> HttpResponse {
    match Help::find(query) {
        Some(help) if accepts(headers, "text/html") => page_response(HTML, help.to_html().into()),
        Some(help) => text_response(StatusCode::OK, &help.markdown),
        None => text_response(StatusCode::NOT_FOUND, "there is no such problem or page\n"),
    }
}

/// A text that `/help` serves. Its first line is its title.
pub struct Help {
    pub markdown: String,
    /// The page to which the links of the text are relative.
    page: &'static str,
}

impl Help {
    pub fn find(query: Option<&str>) -> Option<Help> {
        if let Some(code) = query_parameter(query, "problem") {
            return Code::entries().iter().find(|entry| entry.id == code).map(Help::of_problem);
        }
        let (page, text) = find_page(&query_parameter(query, "page")?)?;
        Some(Help { markdown: text.to_owned(), page })
    }

    fn of_problem(entry: &ProblemInfo) -> Help {
        let ProblemInfo { code, template, docs_link, .. } = entry;
        let template = template.replace("{}", "...");
        let mut markdown = format!("{template}\n\n{}", code.explanation());
        let (page, anchor) = docs_link.split_once('#').unwrap_or((docs_link, ""));
        if let Some(section) = find_page(page).and_then(|(_, text)| section(text, anchor)) {
            markdown += &format!("\nFrom docs/{docs_link}:\n\n{section}");
        }
        Help { markdown, page }
    }

    pub fn to_html(&self) -> String {
        let markdown = format!("# {}", self.markdown.trim_start_matches("# "));
        let mut in_dropped_link = false;
        let events = parser(&markdown).into_offset_iter().filter_map(|(mut event, range)| {
            match &mut event {
                Event::Start(Tag::Heading { id, .. }) => {
                    *id = Some(heading_anchor(&markdown[range]).into());
                }
                // Of a link to a page that the node lacks, only the text remains.
                Event::Start(Tag::Link { dest_url, .. }) => {
                    let url = self.link_url(dest_url);
                    in_dropped_link = url.is_none();
                    *dest_url = url?.into();
                }
                Event::End(TagEnd::Link) if in_dropped_link => return None,
                Event::Html(text) | Event::InlineHtml(text) => event = Event::Text(text.clone()),
                _ => {}
            }
            Some(event)
        });
        let mut html = include_str!("page/help.html").to_owned();
        pulldown_cmark::html::push_html(&mut html, events);
        html
    }

    /// Where a link of the manual leads on this node.
    fn link_url(&self, target: &str) -> Option<String> {
        if target.starts_with("https://") {
            return Some(target.to_owned());
        }
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        let mut parts: Vec<&str> = self.page.split('/').collect();
        if !path.is_empty() {
            parts.pop();
            for part in path.split('/') {
                match part {
                    ".." => _ = parts.pop()?,
                    part => parts.push(part),
                }
            }
        }
        let (page, _) = find_page(&parts.join("/"))?;
        Some(format!("help?page={page}#{anchor}"))
    }
}

fn find_page(name: &str) -> Option<(&'static str, &'static str)> {
    PAGES.iter().copied().find(|(page, _)| *page == name)
}

fn parser(markdown: &str) -> Parser<'_> {
    Parser::new_ext(markdown, Options::ENABLE_TABLES)
}

/// The text from the heading with this anchor to the next heading of its level. An empty anchor
/// selects the whole page.
fn section<'a>(page: &'a str, anchor: &str) -> Option<&'a str> {
    let mut headings = parser(page).into_offset_iter().filter_map(|(event, range)| match event {
        Event::Start(Tag::Heading { level, .. }) => Some((level, range)),
        _ => None,
    });
    let (level, heading) = headings
        .find(|(_, range)| anchor.is_empty() || heading_anchor(&page[range.clone()]) == anchor)?;
    let end = headings.find(|(next, _)| *next <= level).map_or(page.len(), |(_, next)| next.start);
    Some(&page[heading.start..end])
}

/// The anchor that GitHub and other Markdown viewers derive from a heading.
fn heading_anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let allowed = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    allowed.map(|c| if c == ' ' { '-' } else { c }).collect()
}
