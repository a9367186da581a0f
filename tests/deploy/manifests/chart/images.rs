//! The names of images, as people copy them from registries and from other charts.

use crate::helm::{KUBE_VERSION, newest_helm, try_render_chart};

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
        (format!("{repository} 'redis:7.4'"), "", "move it to `tag`".to_owned()),
        (String::new(), "global: {imageRegistry: 'https://a.test'}", "without http".to_owned()),
    ] {
        let values = format!("redis: {{image: {{{values}}}}}\n{more}");
        let (Ok(text) | Err(text)) = try_render_chart(&helm, &values, KUBE_VERSION);
        assert!(text.contains(&expected), "{values}: {text}");
    }
}
