//! The site that `deploy/site/build.py` makes of the manual. mdBook derives anchors by rules of its
//! own, so links that work in the repository can still break here.

use std::path::{Path, PathBuf};
use std::process::Command;

use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{combined_output, run_command};

const FILES_URL: &str = "https://example.com/redis-hive/blob/main";

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a folder");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).expect("a text file")
}

/// The links and pictures of a page that lead nowhere, on the site or in the repository.
fn broken_links(page: &Path) -> Vec<String> {
    let html = read(page);
    let values = [" href=\"", " src=\""].into_iter().flat_map(|name| html.split(name).skip(1));
    let is_broken = |target: &&str| {
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        if let Some(file) = path.strip_prefix(&format!("{FILES_URL}/")) {
            return !repo_root().join(file).exists();
        }
        let file = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
        let has_anchor = || anchor.is_empty() || read(&file).contains(&format!(" id=\"{anchor}\""));
        !(path.contains("://") || file.is_file() && has_anchor())
    };
    let targets = values.filter_map(|rest| rest.split('"').next());
    targets.filter(is_broken).map(|target| format!("{}: {target}", page.display())).collect()
}

fn build_command(mdbook: &Path, output: &Path) -> Command {
    let mut command = Command::new(repo_root().join("deploy/site/build.py"));
    command.env("MDBOOK", mdbook).args([FILES_URL, "--output"]).arg(output);
    command
}

#[test]
fn the_site_has_a_sidebar_a_search_and_no_broken_link() {
    let Some(mdbook) = find_tool("mdbook") else { return };
    let site = temp_dir();
    let output = run_command(&mut build_command(&mdbook, &site), b"");
    // mdBook only warns about text that it takes for an HTML tag, and drops that text.
    let printed = combined_output(&output);
    assert!(output.status.success() && !printed.contains("WARN"), "{printed}");

    let files = files_below(&site);
    let name = |file: &Path| file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    // The page for unknown addresses has links from the root of the host.
    let pages = files.iter().filter(|it| name(it).ends_with(".html") && name(it) != "404.html");
    assert!(pages.clone().count() > 40, "{files:?}");
    let broken: Vec<String> = pages.flat_map(|page| broken_links(page)).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));

    assert!(read(&site.join("toc.html")).contains("docs/operate/restore.html"));
    let index = files.iter().find(|it| name(it).starts_with("searchindex")).expect("a search");
    assert!(read(index).contains("docs/runbook.html#redishiveonecopy"));
}

#[test]
fn a_folder_with_other_files_is_not_replaced() {
    let Some(mdbook) = find_tool("mdbook") else { return };
    let folder = temp_dir();
    folder.write("notes", "mine");
    let output = run_command(&mut build_command(&mdbook, &folder), b"");
    assert!(combined_output(&output).contains("--output: "), "{}", combined_output(&output));
    assert_eq!(read(&folder.join("notes")), "mine");
}

#[test]
fn broken_links_of_a_page_are_detected() {
    let folder = temp_dir();
    let good = ["#a", "page.html#a", &format!("{FILES_URL}/Cargo.toml"), "https://example.org"];
    let bad = ["#b", "page.html#b", "other.html", &format!("{FILES_URL}/no-such")];
    for (targets, broken) in [(good, 0), (bad, 4)] {
        let links = targets.map(|target| format!("<a href=\"{target}\">")).concat();
        folder.write("page.html", format!("<h1 id=\"a\">{links}"));
        assert_eq!(broken_links(&folder.join("page.html")).len(), broken, "{targets:?}");
    }
}
