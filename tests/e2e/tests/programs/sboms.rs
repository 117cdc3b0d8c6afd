//! The script of `docs/how-to/find-a-library.md`, with the real syft and osv-scanner.

use updraft_tests::cluster::has_installed;
use updraft_tests::process::{NodeProcess, until, write};

use crate::PROGRAM;
use crate::signers::{SeedShell, block};

const PAGE: &str = include_str!("../../../../docs/how-to/find-a-library.md");

/// An invented advisory, for the local database of osv-scanner.
const ADVISORY: &str = r#"{"id":"TEST-1","modified":"2026-01-01T00:00:00Z","affected":[{
    "package":{"ecosystem":"PyPI","name":"examplelib"},
    "ranges":[{"type":"ECOSYSTEM","events":[{"introduced":"0"},{"fixed":"2.0"}]}]}]}"#;
const OWN_SBOM: &str = r#"{"bomFormat":"CycloneDX","specVersion":"1.5","components":[
    {"type":"library","name":"openssl","version":"3.0.6"},
    {"type":"library","name":"examplelib","version":"2.0","purl":"pkg:pypi/examplelib@2.0"}]}"#;

#[test]
#[ignore = "needs syft, osv-scanner, jq and zstd"]
fn the_documented_script_names_the_machines_that_run_a_library() {
    let shell = SeedShell::new(&["security/bin/syft", "security/bin/osv-scanner", "jq", "zstd"]);
    shell.install("bin/who-runs", block(PAGE, "# who-runs"));
    let machine = |name| {
        let ticket = shell.seed.ticket(&[]);
        let subscription = format!("app={}", shell.path(name).join("app").display());
        let arguments = ["peer", "--name", name, "--join", &ticket, "--subscribe", &subscription];
        NodeProcess::start(PROGRAM, &shell.path(name).join("node"), arguments)
    };
    let old = machine("old");
    let _new = machine("new");
    write(&shell.path("one/examplelib-1.0.dist-info/METADATA"), "Name: examplelib\nVersion: 1.0\n");
    shell.seed.publish(&shell.path("one"), "1.0.0", &[]);
    old.until("1.0.0", |status| has_installed(status, "1.0.0"));
    old.run(["hold", "app"]).succeeded();
    write(&shell.path("two/sbom.cdx.json"), OWN_SBOM);
    shell.seed.publish(&shell.path("two"), "2.0.0", &[]);
    for version in ["2.0.0", "1.0.0"] {
        until(version, || (shell.seed.json(["fleet", "--version", version])["nodes_matching"] == 1).then_some(()));
    }

    let ask = |arguments: &str| {
        let offline = "SYFT_CHECK_FOR_APP_UPDATE=false OSV_SCANNER_LOCAL_DB_CACHE_DIRECTORY=$PWD/db";
        let ended = shell.run(&format!("{offline} who-runs {arguments}"));
        (ended.code, ended.stdout)
    };
    assert_eq!(ask(r"sboms '^openssl@3\.0\.6$'"), (Some(0), "app@2.0.0  openssl@3.0.6  new\n".to_owned()));
    // Without its database, osv-scanner must not pass for an all-clear.
    assert_eq!(ask("sboms --advisories --offline").0, Some(3));
    write(&shell.path("TEST-1.json"), ADVISORY);
    shell
        .run("mkdir -p db/osv-scanner/PyPI; python3 -m zipfile -c db/osv-scanner/PyPI/all.zip TEST-1.json")
        .succeeded();
    let affected = "app@1.0.0  examplelib@1.0:TEST-1  old\n".to_owned();
    assert_eq!(ask("sboms --advisories --offline"), (Some(0), affected));

    // A retired release is known only by the file that was kept.
    shell.seed.run(["channel", "yank", "app", "1.0.0"]).succeeded();
    shell.seed.run(["retire", "app", "1.0.0"]).succeeded();
    assert_eq!(ask("sboms examplelib@1"), (Some(0), "app@1.0.0  examplelib@1.0  old\n".to_owned()));
    assert_eq!(ask("fresh examplelib@1"), (Some(3), "app@1.0.0  UNKNOWN  old\n".to_owned()));
}
