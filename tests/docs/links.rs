//! Links between files of the project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hive_test_support::files::repo_root;
use hive_test_support::markdown::{Document, documents, prose_lines};

/// The targets of the links in a line, without the links to other sites.
fn link_targets(line: &str) -> Vec<&str> {
    let rest = line.split("](").skip(1);
    let targets = rest.filter_map(|rest| rest.split([')', ' ']).next());
    let is_external = |target: &&str| target.contains("://") || target.starts_with("mailto:");
    targets.filter(|target| !is_external(target)).collect()
}

/// The line without its inline code.
fn without_code(line: &str) -> String {
    line.split('`').step_by(2).collect::<Vec<_>>().join("`")
}

/// The anchors of a document's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    let headings = prose_lines(text).into_iter().filter_map(|(_, line)| {
        let title = line.trim_start_matches('#');
        (title.len() < line.len() && title.starts_with(' ')).then(|| title.trim())
    });
    headings
        .map(|title| {
            let anchor = heading_anchor(title);
            let before = counts.entry(anchor.clone()).or_default();
            *before += 1;
            if *before == 1 { anchor } else { format!("{anchor}-{}", *before - 1) }
        })
        .collect()
}

/// The anchor that GitHub makes of a heading.
fn heading_anchor(title: &str) -> String {
    let slug = title.to_lowercase().replace(' ', "-");
    slug.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

/// Why this link of the document is broken, if it is.
fn link_error(document: &Document, target: &str) -> Option<String> {
    let (path, anchor) = target.split_once('#').map_or((target, None), |(p, a)| (p, Some(a)));
    let folder = document.path.parent().unwrap_or(Path::new(""));
    let file = if path.is_empty() { document.path.clone() } else { folder.join(path) };
    let file = repo_root().join(file);
    if !file.exists() {
        return Some(format!("there is no {path}"));
    }
    let anchor = anchor?;
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    (!anchors(&text).contains(anchor)).then(|| format!("no heading makes the anchor #{anchor}"))
}

#[test]
fn all_links_lead_somewhere() {
    let mut errors = Vec::new();
    let mut link_count = 0;
    for document in documents() {
        for (number, line) in prose_lines(&document.text) {
            for target in link_targets(&without_code(line)) {
                link_count += 1;
                let error = link_error(&document, target);
                let location = format!("{}:{number}", document.path.display());
                errors.extend(error.map(|error| format!("{location}: {target}: {error}")));
            }
        }
    }
    assert!(link_count > 50, "only {link_count} links were found");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

/// The simulator is written from the manual, and its comments name the section behind each expectation.
#[test]
fn places_that_the_simulator_names_exist() {
    let root = Document { path: "README.md".into(), text: String::new() };
    let files = std::fs::read_dir(repo_root().join("tests/simulation/model")).expect("the model");
    let sources: String =
        files.flatten().flat_map(|it| std::fs::read_to_string(it.path())).collect();
    let targets: Vec<&str> = sources.split('`').filter(|it| it.starts_with("docs/")).collect();
    assert!(targets.len() > 5, "only {targets:?} were found");
    targets.iter().for_each(|target| assert_eq!(link_error(&root, target), None, "{target}"));
}

/// The table of contents is also the sidebar of the site, which has only the pages that it lists.
#[test]
fn the_table_of_contents_lists_every_page() {
    let documents = documents();
    let contents = documents.iter().find(|it| it.path == Path::new("docs/SUMMARY.md"));
    let contents = &contents.expect("a table of contents").text;
    let missing: Vec<String> = documents
        .iter()
        .filter(|it| !it.text.starts_with("# This page has moved\n"))
        .filter_map(|it| Some(it.path.strip_prefix("docs").ok()?.display().to_string()))
        .filter(|path| path != "SUMMARY.md" && !contents.contains(&format!("]({path})")))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// Released programs, charts, scripts, alerts and READMEs name the places in `released_links.txt`.
/// If such a text moves, its old page and heading must stay, with a link to the new place.
#[test]
fn places_that_released_versions_name_still_exist() {
    let root = Document { path: "README.md".into(), text: String::new() };
    let targets: Vec<&str> = include_str!("released_links.txt").lines().collect();
    assert!(targets.len() > 100, "only {} places were found", targets.len());
    let errors: Vec<String> = targets
        .into_iter()
        .filter_map(|target| link_error(&root, target).map(|error| format!("{target}: {error}")))
        .collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn broken_links_are_detected() {
    let document = |text: &str| Document { path: "docs/a.md".into(), text: text.to_owned() };
    let good = document("# A `--flag` of Redis\n\n## Two\n\n## Two\n");
    let line = "see [a](../README.md), [b](https://example.com/x) and [c](no-such.md#x) `[d](e)`";
    assert_eq!(link_targets(&without_code(line)), ["../README.md", "no-such.md#x"]);
    assert_eq!(link_error(&good, "../README.md"), None);
    assert!(link_error(&good, "no-such.md#x").is_some());
    assert!(link_error(&good, "../README.md#no-such-heading").is_some());
    let expected = ["a---flag-of-redis", "two", "two-1"].map(str::to_owned);
    assert_eq!(anchors(&good.text), BTreeSet::from(expected));
}
