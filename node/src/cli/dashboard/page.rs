//! The static files of the dashboard, served unchanged from `page/`.

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// The static files of the dashboard: URL path, media type and content.
pub(super) const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("page/index.html")),
    ("/icon.svg", SVG, include_str!("page/icon.svg")),
    ("/style.css", CSS, include_str!("page/style.css")),
    ("/api.js", SCRIPT, include_str!("page/api.js")),
    ("/app.js", SCRIPT, include_str!("page/app.js")),
    ("/chart.js", SCRIPT, include_str!("page/chart.js")),
    ("/command.js", SCRIPT, include_str!("page/command.js")),
    ("/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/format.js", SCRIPT, include_str!("page/format.js")),
    ("/machines.js", SCRIPT, include_str!("page/machines.js")),
    ("/offers.js", SCRIPT, include_str!("page/offers.js")),
    ("/url.js", SCRIPT, include_str!("page/url.js")),
    ("/view-bytes.js", SCRIPT, include_str!("page/view-bytes.js")),
    ("/view-machine.js", SCRIPT, include_str!("page/view-machine.js")),
    ("/view-rollout.js", SCRIPT, include_str!("page/view-rollout.js")),
    ("/view-runs.js", SCRIPT, include_str!("page/view-runs.js")),
    ("/view-soon.js", SCRIPT, include_str!("page/view-soon.js")),
    ("/view-why.js", SCRIPT, include_str!("page/view-why.js")),
    ("/words.js", SCRIPT, include_str!("page/words.js")),
];

#[cfg(test)]
mod tests {
    use updraft_engine::install::plan::GateName;

    use super::*;

    #[test]
    fn the_page_explains_every_gate() {
        let words = include_str!("page/words.js");
        for gate in GateName::ALL {
            assert!(words.contains(&format!("\n  {gate}: [")), "words.js does not explain the gate {gate}");
        }
    }

    #[test]
    fn the_browser_requests_all_scripts_at_once() {
        let html = include_str!("page/index.html");
        for (path, ..) in FILES.iter().filter(|(_, kind, _)| *kind == SCRIPT) {
            let is_named = [format!("src=\"{path}\""), format!("rel=\"modulepreload\" href=\"{path}\"")];
            assert!(is_named.iter().any(|name| html.contains(name)), "index.html does not load {path}");
        }
    }

    #[test]
    fn every_file_that_a_script_imports_is_served() {
        for (file, _, text) in FILES {
            let imports = text.lines().filter_map(|line| line.strip_prefix("import ")?.split("from './").nth(1));
            for name in imports.filter_map(|rest| rest.split('\'').next()) {
                assert!(FILES.iter().any(|(path, ..)| path.strip_prefix('/') == Some(name)), "{file} imports {name}");
            }
        }
    }
}
