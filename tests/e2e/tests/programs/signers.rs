//! Keys that are programs (`--signer`): the signers of the documentation with the real programs behind them, and
//! signers that misbehave.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use updraft_test_support::object_store::{IP, ports};
use updraft_tests::cluster::has_installed;
use updraft_tests::process::{
    ChildProcess, CommandRun, NodeProcess, installing_peer, plain, run_to_end, script, seed, spawn, until, write,
};

use crate::clients::clients;
use crate::{ERROR, PROGRAM, USAGE};

const PAGE: &str = include_str!("../../../../docs/how-to/keep-keys-in-hardware.md");
const CI_PAGE: &str = include_str!("../../../../docs/how-to/publish-from-ci.md");

/// A signer with an ed25519 key in a file.
const OPENSSL_SIGNER: &str = r"case $1 in
public) openssl pkey -in key.pem -pubout ;;
sign) cat >message && openssl pkeyutl -sign -rawin -inkey key.pem -in message ;;
esac";

/// The block of bash on a page that contains `part`.
pub(super) fn block<'a>(page: &'a str, part: &str) -> &'a str {
    let mut blocks = page.split("```bash\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains(part)).unwrap_or_else(|| panic!("the page lacks {part}"))
}

/// A running seed with the product `app`, and a shell in which `updraft` addresses it.
pub(super) struct SeedShell {
    pub(super) seed: NodeProcess,
    variables: Vec<(&'static str, String)>,
    pub(super) scratch: TempDir,
}

impl SeedShell {
    /// Panics unless each of the `needed` programs is installed.
    pub(super) fn new(needed: &[&str]) -> Self {
        let installed = clients(needed);
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let seed = seed(PROGRAM, scratch.path());
        let home = plain(scratch.path());
        script(&scratch.path().join("bin/updraft"), &format!("exec '{}' \"$@\"", PROGRAM.0));
        let path = format!("{home}/bin:{}/security/bin:{}", plain(&installed), std::env::var("PATH").expect("set"));
        let variables = vec![
            ("PATH", path),
            ("HOME", home.to_owned()),
            ("UPDRAFT_DATA_DIR", format!("{home}/seed")),
            ("TICKET", seed.ticket(&[])),
        ];
        write(&scratch.path().join("build/file"), "content");
        Self { seed, variables, scratch }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn command(&self, commands: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-e", "-c", commands]).current_dir(self.scratch.path()).envs(self.variables.clone());
        command
    }

    pub(super) fn run(&self, commands: &str) -> CommandRun {
        run_to_end(&mut self.command(commands), commands)
    }

    /// Writes a program as a page shows it.
    pub(super) fn install(&self, name: &str, text: &str) {
        write(&self.path(name), text);
        self.run(&format!("chmod +x {name}")).succeeded();
    }

    /// Makes the key of `signer` the only one of the product.
    fn rotate_to(&self, signer: &str) {
        self.run(&format!("{signer} public >new.pub")).succeeded();
        self.run(&format!("updraft key rotate releases-app --new new.pub --signer {signer} --yes")).succeeded();
    }

    fn publish(&self, version: &str, flags: &str) -> CommandRun {
        self.run(&format!(
            "updraft --data-dir ci publish build --product app --version {version} --join $TICKET {flags}"
        ))
    }

    fn versions(&self) -> Vec<String> {
        let mut versions: Vec<_> = self.seed.releases().releases.into_iter().map(|release| release.version).collect();
        versions.sort_unstable();
        versions
    }

    fn with_openssl_signer() -> Self {
        let shell = Self::new(&["openssl"]);
        shell.run("openssl genpkey -algorithm ed25519 -out key.pem").succeeded();
        script(&shell.path("good"), OPENSSL_SIGNER);
        shell.rotate_to("./good");
        shell
    }

    fn start_vault(&mut self) -> ChildProcess {
        let address = format!("{}:{}", std::net::Ipv4Addr::from(IP), ports(2)[0]);
        self.variables.extend([("VAULT_ADDR", format!("http://{address}")), ("VAULT_TOKEN", "root".to_owned())]);
        self.variables.push(("KEY_ID", "app".to_owned()));
        let server = format!("exec vault server -dev -dev-root-token-id=root -dev-listen-address={address}");
        let vault = spawn(&mut self.command(&server), "Vault");
        until("Vault", || vault.stdout().contains("Root Token").then_some(()));
        self.run(block(PAGE, "secrets enable")).succeeded();
        vault
    }
}

#[test]
#[ignore = "needs SoftHSM, pkcs11-tool and OpenSSL"]
fn keys_in_softhsm_sign_roots_and_releases_that_a_machine_accepts() {
    let mut shell = SeedShell::new(&["softhsm2-util", "pkcs11-tool", "openssl", "script"]);
    let (peer, _) = installing_peer(PROGRAM, shell.scratch.path(), "peer", &shell.seed.ticket(&[]));
    write(&shell.path("softhsm.conf"), format!("directories.tokendir = {}", plain(&shell.path("tokens"))));
    shell.variables.push(("SOFTHSM2_CONF", plain(&shell.path("softhsm.conf")).to_owned()));
    shell.variables.extend([("MODULE", "/usr/lib/softhsm/libsofthsm2.so".to_owned()), ("PIN", "1234".to_owned())]);
    shell.run("mkdir tokens; softhsm2-util --init-token --free --label test --pin $PIN --so-pin 5678").succeeded();
    shell.install("pkcs11", block(PAGE, "# PKCS#11"));
    for (name, id) in [("alice", "01"), ("bob", "02")] {
        shell.run(&format!("KEY_ID={id}; {} --pin $PIN", block(PAGE, "--keypairgen").trim())).succeeded();
        script(&shell.path(name), &format!("KEY_ID={id} exec ./pkcs11 \"$@\""));
        shell.run(&format!("./{name} public >{name}.pub")).succeeded();
    }

    // The old root key, which is a file, signs beside the new one.
    shell.run("updraft key rotate root --new alice.pub --signer ./alice --yes && rm seed/keys/root.*").succeeded();
    shell.run("updraft root draft --add-key root=bob.pub --threshold root=2 --output root.json").succeeded();
    shell.run("updraft --data-dir nowhere root sign root.json --signer ./alice --yes").succeeded();
    shell.run("updraft root apply root.json").failed(ERROR, "1 of 2");
    shell.run("updraft root sign root.json --signer ./bob --yes && updraft root apply root.json").succeeded();

    shell.rotate_to("./alice");
    shell.publish("1.0.0", "--signer ./alice").succeeded();
    peer.until("1.0.0", |status| has_installed(status, "1.0.0"));
    assert_eq!(peer.json(["status"])["repository"]["root_version"], 3);
    shell.run("PIN=4321 updraft --data-dir ci retire app --signer ./alice").failed(ERROR, "CKR_PIN_INCORRECT");

    // Without a PIN in the environment, the signer asks on the terminal.
    let retire = "updraft --data-dir ci retire app --signer ./alice";
    let typist = "until grep -qs 'User PIN' typescript; do sleep 0.1; done; while echo 1234; do sleep 0.2; done";
    shell.run(&format!("({typist}) | PIN= script --flush --return --command '{retire}' typescript")).succeeded();

    let both = "--signer ./alice --signer ./bob";
    let change = "--add-key releases-app=bob.pub --threshold releases-app=2";
    shell.run(&format!("updraft targets draft {change} --apply --yes {both}")).succeeded();
    shell.publish("1.1.0", "--signer ./alice --signer ./alice").failed(ERROR, "needs 2 of 2");
    shell.publish("1.1.0", both).succeeded();
    peer.until("1.1.0", |status| has_installed(status, "1.1.0"));
}

#[test]
#[ignore = "needs Vault, cosign, jq and curl"]
fn the_documented_pipeline_signs_in_vault_with_the_token_of_its_job() {
    let mut shell = SeedShell::new(&["security/bin/vault", "security/bin/cosign", "jq", "curl"]);
    let _vault = shell.start_vault();
    shell.install("ci/signer", block(PAGE, "# Vault"));
    shell.rotate_to("ci/signer");

    // A key stands in for GitHub, and a file for its service that issues the tokens.
    let issuer = "oidc_discovery_url=https://token.actions.githubusercontent.com";
    let trust = block(CI_PAGE, "# Trust the jobs").replace(issuer, "jwt_validation_pubkeys=@issuer.pub");
    shell.run("openssl genrsa -out issuer.pem 2048 && openssl pkey -in issuer.pem -pubout -out issuer.pub").succeeded();
    shell.run(&trust.replace("editor", "app")).succeeded();
    let job = |ref_type: &str| {
        let claims = format!(
            r#"{{"sub":"job","aud":"vault","repository":"acme/app","ref_type":"{ref_type}","nbf":1,"exp":4000000000}}"#
        );
        let step = crate::push::step("Publish").replace("editor", "app").replace("$(git log -1 --format=%ct)", "1");
        shell.run(&format!(
            r#"encode() {{ basenc --base64url -w 0 | tr -d =; }}
            text=$(printf '{{"alg":"RS256"}}' | encode).$(printf '{claims}' | encode)
            signature=$(printf %s $text | openssl dgst -sha256 -sign issuer.pem | encode)
            printf '{{"value":"%s"}}' $text.$signature >'token&audience=vault'
            unset VAULT_TOKEN
            ACTIONS_ID_TOKEN_REQUEST_URL=file://$PWD/token RUNNER_TEMP=$PWD/temp GITHUB_REF_NAME=v1.0.0
            {step}"#
        ))
    };
    assert_ne!(job("branch").code, Some(0));
    assert!(shell.versions().is_empty());
    job("tag").succeeded();

    // cosign reaches the same key as it would reach one in a cloud.
    shell.install("kms", block(PAGE, "# cosign"));
    shell.variables.push(("KEY_ID", "hashivault://app".to_owned()));
    shell
        .run("updraft --data-dir other publish build --product app --version 1.1.0 --join $TICKET --signer ./kms")
        .succeeded();
    assert_eq!(shell.versions(), ["1.0.0", "1.1.0"]);
}

#[test]
#[ignore = "needs OpenSSL"]
fn a_signer_that_fails_hangs_or_lies_changes_nothing() {
    let shell = SeedShell::with_openssl_signer();
    shell.run("updraft targets draft --role releases-app --renew --output renewal.json").succeeded();
    let state = || {
        let head = shell.seed.json(["status"])["repository"]["head"]["timestamp_version"].clone();
        (head, fs::read(shell.path("renewal.json")).expect("it is there"))
    };
    let before = state();
    for (sign, flags, message) in [
        ("echo the token is locked >&2; exit 3", "", "`./bad sign` ended with status 3"),
        ("./good sign; exit 1", "", "`./bad sign` ended with status 1"),
        ("echo another message | ./good sign", "", "`./bad sign` wrote 64 bytes that are not a signature"),
        ("sleep 600 & echo $! >child; wait", "--signer-timeout 3s", "`./bad sign` did not finish within 3s"),
    ] {
        script(&shell.path("bad"), &format!("[ $1 = public ] && exec ./good public\n{sign}"));
        shell.publish("1.0.0", &format!("--signer ./bad {flags}")).failed(ERROR, message);
        shell.run(&format!("updraft targets sign renewal.json --yes --signer ./bad {flags}")).failed(ERROR, message);
    }
    let child = fs::read_to_string(shell.path("child")).expect("it was started");
    let is_running = || fs::read(Path::new("/proc").join(child.trim()).join("cmdline")).is_ok_and(|it| !it.is_empty());
    until("the end of the signer's child", || (!is_running()).then_some(()));

    shell.publish("1.0.0", "--signer true").failed(ERROR, "not a public key");
    shell.run("mv key.pem right.pem; openssl genpkey -algorithm ed25519 -out key.pem").succeeded();
    shell.publish("1.0.0", "--signer ./good").failed(ERROR, "cannot be signed here");
    shell.run("updraft targets sign renewal.json --yes --signer ./good").failed(ERROR, "may not sign this");
    assert_eq!(state(), before);
    assert!(shell.versions().is_empty());

    shell.run("mv right.pem key.pem").succeeded();
    shell.publish("1.0.0", "--signer ./good").succeeded();
}

#[test]
#[ignore = "needs OpenSSL"]
fn only_the_command_itself_runs_a_signer() {
    let mut shell = SeedShell::with_openssl_signer();
    script(&shell.path("traced"), "touch ran; exec ./good \"$@\"");
    let publish = "updraft publish build --product app --version 1.0.0 --signer ./traced";
    shell.run(publish).failed(USAGE, "--data-dir");
    shell.run(&format!("{publish} --key key.pem")).failed(USAGE, "cannot be used with");
    shell.run("updraft root draft --renew --signer ./traced").failed(USAGE, "--apply");
    assert!(!shell.path("ran").exists());
    // A seed that does not run signs in the command's process.
    shell.seed.terminate();
    shell.run(publish).succeeded();
}
