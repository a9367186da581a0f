//! The names of images, as people copy them from registries and from other charts.

use std::collections::BTreeSet;

use hive_test_support::files::repo_root;
use hive_test_support::servers::server_names;
use hive_test_support::snapshots::Texts;

use crate::checkout::tracked_files;
use crate::helm::{
    KUBE_VERSION, chart_dir, cluster_chart_dir, newest_helm, refusal, template, try_render_chart,
};

#[test]
fn an_image_in_a_usual_spelling_is_used_or_refused_with_the_cure() {
    let Some(helm) = newest_helm() else { return };
    let pinned = format!("8@sha256:{}", "0".repeat(64));
    let image = |name: &str| format!("image: \"{name}\"");
    let (repository, mirror) = ("tag: '8', repository:", "global: {imageRegistry: mirror.test}");
    for (values, more, expected) in [
        (format!("{repository} quay.io/a/b"), "", image("quay.io/a/b:8")),
        (format!("{repository} 'host:5000/b'"), mirror, image("host:5000/b:8")),
        (format!("{repository} a.test/b, registry: a.test"), "", image("a.test/b:8")),
        (format!("{repository} quay.io/b, registry: a.test/c/"), "", image("a.test/c/quay.io/b:8")),
        (format!("tag: '{pinned}'"), mirror, image(&format!("mirror.test/library/redis:{pinned}"))),
    ] {
        let values = format!("redis: {{image: {{{values}}}}}\n{more}");
        let (Ok(text) | Err(text)) = try_render_chart(&helm, &values, KUBE_VERSION);
        assert!(text.contains(&expected), "{values}: {text}");
    }
    let mut texts = Texts::new("image_refusals");
    for values in [
        "redis: {image: {tag: '8', repository: 'redis:7.4'}}",
        "global: {imageRegistry: 'https://a.test'}",
    ] {
        texts.add(values, refusal(try_render_chart(&helm, values, KUBE_VERSION)));
    }
}

/// The servers whose images a text names, in the spelling of `tests/servers.txt`.
fn named_servers(text: &str) -> BTreeSet<String> {
    let tags = |product: &'static str| {
        let rests: Vec<_> = text.split(&format!("/{product}:")).skip(1).collect();
        let tags = rests.into_iter().filter_map(|it| it.split(['-', '"', ' ', '\n']).next());
        tags.map(move |tag| format!("{product}-{tag}"))
    };
    tags("redis").chain(tags("valkey")).collect()
}

#[test]
fn the_default_servers_of_the_charts_are_those_of_the_tests() {
    let Some(helm) = newest_helm() else { return };
    for (chart, role) in [(chart_dir(), "hive"), (cluster_chart_dir(), "cluster")] {
        let text = template(&helm, &chart, &["--kube-version", KUBE_VERSION], "").unwrap();
        assert_eq!(Vec::from_iter(named_servers(&text)), server_names(role));
    }
}

#[test]
fn every_image_of_a_server_in_deploy_is_tested() {
    let files = tracked_files().into_iter().filter(|it| it.starts_with(repo_root().join("deploy")));
    let texts: String = files.filter_map(|it| std::fs::read_to_string(it).ok()).collect();
    let (named, tested) = (named_servers(&texts), server_names("every"));
    assert!(!named.is_empty());
    for name in named {
        assert!(tested.contains(&&*name), "add {name} to tests/servers.txt");
    }
}
