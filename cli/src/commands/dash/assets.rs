//! The files of the page, embedded in the program.

use axum::Router;
use axum::http::header;
use axum::routing::get;

macro_rules! embed {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../assets/dash/", $path)))),*]
    };
}

/// Paths below `assets/dash`, with their contents.
const FILES: &[(&str, &str)] = embed![
    "index.html",
    "icon.svg",
    "base.css",
    "components.css",
    "api.js",
    "app.js",
    "changes.js",
    "charts.js",
    "dom.js",
    "format.js",
    "payload.js",
    "problems.js",
    "route.js",
    "shell.js",
    "tasks.js",
    "widgets.js",
    "views/brokers.js",
    "views/dead-letters.js",
    "views/jobs.js",
    "views/overview.js",
    "views/recurring.js",
    "views/scheduled.js",
    "views/topic.js",
    "views/topics.js",
    "views/tracked.js",
];

pub(super) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, &(path, contents)| {
        let url = if path == "index.html" { "/".into() } else { format!("/assets/{path}") };
        router.route(&url, get(move || async move { ([(header::CONTENT_TYPE, content_type(path))], contents) }))
    })
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}
