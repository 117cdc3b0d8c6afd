//! Delivers alarms to people: runs an operator's command, or posts JSON to a webhook.
//!
//! Each target has its own task and a short queue, so a failing target delays neither the node nor other targets.
//! Queued alarms are lost if the node stops; `updraft history` has all alarms.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use updraft_config::notify::NotifyTarget;
use updraft_http::http_client::{LazyClient, describe_error};
use updraft_platform::command::{CommandSpec, run};
use updraft_platform::lock::lock;
use updraft_platform::tasks::spawn;
use url::Url;

/// Maximum number of alarms queued for one notification target. Further alarms are dropped while the queue is full.
const QUEUE_CAPACITY: usize = 64;
/// Timeout of a command or an HTTP request.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before the first retry. It doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(900);
/// An alarm that cannot be delivered for this long is dropped.
const DELIVERY_DEADLINE: Duration = Duration::from_secs(86_400);
/// Prefix of every warning from [`Notifier::errors`].
pub(crate) const ERROR_PREFIX: &str = "alarms cannot be sent to ";

#[derive(Debug, Clone)]
pub(crate) struct AlarmMessage {
    /// The kind of event, such as `channel_halted`.
    pub kind: String,
    /// The alarm as one line of text, which includes the name of the machine.
    pub text: String,
    /// The whole alarm as JSON.
    pub json: String,
}

/// Sends alarms to all configured targets.
#[derive(Debug, Default)]
pub(crate) struct Notifier(Vec<AlarmQueue>);

#[derive(Debug)]
struct AlarmQueue {
    alarms: mpsc::Sender<Arc<AlarmMessage>>,
    error: Arc<Mutex<Option<String>>>,
}

impl Notifier {
    /// Starts a task for each target. Commands run in `directory`.
    pub(crate) fn start(targets: &[NotifyTarget], directory: &Path, stop: &CancellationToken) -> Self {
        let start = |target: &NotifyTarget| {
            let (alarms, queue) = mpsc::channel(QUEUE_CAPACITY);
            let error = Arc::new(Mutex::new(None));
            let target = target.clone();
            let directory = directory.to_owned();
            let error_sender = Arc::clone(&error);
            let work = async move { deliver_all(&target, &directory, queue, &error_sender).await };
            spawn(stop.clone().run_until_cancelled_owned(work));
            AlarmQueue { alarms, error }
        };
        Self(targets.iter().map(start).collect())
    }

    /// Queues an alarm for every target, without waiting.
    pub(crate) fn notify(&self, alarm: AlarmMessage) {
        let alarm = Arc::new(alarm);
        for target in &self.0 {
            if target.alarms.try_send(Arc::clone(&alarm)).is_err() {
                tracing::warn!("too many alarms wait; this one is not sent: {}", alarm.text);
            }
        }
    }

    /// The current error of each failing target.
    pub(crate) fn errors(&self) -> Vec<String> {
        let errors = self.0.iter().filter_map(|target| lock(&target.error).clone());
        errors.collect()
    }
}

async fn deliver_all(
    target: &NotifyTarget,
    directory: &Path,
    mut queue: mpsc::Receiver<Arc<AlarmMessage>>,
    error: &Mutex<Option<String>>,
) {
    let client = LazyClient::default();
    while let Some(alarm) = queue.recv().await {
        let started = Instant::now();
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let result = send(target, &client, directory, &alarm).await;
            let failed = result.err().map(|reason| format!("{ERROR_PREFIX}{target}: {reason}"));
            let is_done = failed.is_none() || started.elapsed() >= DELIVERY_DEADLINE;
            if let Some(failed) = &failed {
                tracing::warn!("{failed}");
            }
            *lock(error) = failed;
            if is_done {
                break;
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }
}

/// Makes one attempt to deliver an alarm to one target.
pub(crate) async fn send(
    target: &NotifyTarget,
    client: &LazyClient,
    directory: &Path,
    alarm: &AlarmMessage,
) -> Result<(), String> {
    match target {
        NotifyTarget::Command(command) => execute(command, directory, alarm).await,
        NotifyTarget::Url(url) => post(client, url, alarm).await,
    }
}

async fn execute(command: &[String], directory: &Path, alarm: &AlarmMessage) -> Result<(), String> {
    let AlarmMessage { kind, text, json } = alarm.clone();
    let variables = [("UPDRAFT_KIND", kind), ("UPDRAFT_TEXT", text), ("UPDRAFT_JSON", json)];
    let ended = run(&CommandSpec { command, directory, variables: &variables, timeout: SEND_TIMEOUT }).await;
    ended.result.map_err(|reason| match ended.output.trim() {
        "" => reason,
        output => format!("{reason}, and said: {output}"),
    })
}

async fn post(client: &LazyClient, url: &Url, alarm: &AlarmMessage) -> Result<(), String> {
    let request = client.get(url)?.post(url.clone()).header(CONTENT_TYPE, "application/json").body(alarm.json.clone());
    let response = timeout(SEND_TIMEOUT, request.send()).await;
    let result = match response {
        Err(_) => Err(format!("it did not answer within {} s", SEND_TIMEOUT.as_secs())),
        Ok(Err(error)) => Err(describe_error(&error)),
        Ok(Ok(response)) if response.status().is_success() => return Ok(()),
        Ok(Ok(response)) => Err(format!("it answered {}", response.status())),
    };
    client.reset();
    result
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::atomic::{AtomicBool, Ordering};

    use axum::http::StatusCode;
    use axum::routing::post;
    use updraft_test_support::until_found;

    use super::*;

    fn alarm(number: u32) -> AlarmMessage {
        AlarmMessage {
            kind: "alarm".to_owned(),
            text: format!("alarm {number}"),
            json: format!(r#"{{"text":"alarm {number}"}}"#),
        }
    }

    #[tokio::test]
    async fn an_alarm_is_posted_again_until_it_is_accepted_and_in_order() {
        let (sender, mut received) = mpsc::channel(16);
        let accepts = Arc::new(AtomicBool::new(false));
        let is_open = Arc::clone(&accepts);
        let response = move |body: String| {
            let accepted = is_open.load(Ordering::SeqCst) && sender.try_send(body).is_ok();
            async move { if accepted { StatusCode::NO_CONTENT } else { StatusCode::SERVICE_UNAVAILABLE } }
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/hooks/secret", listener.local_addr().expect("bound"));
        let server = axum::Router::new().route("/hooks/secret", post(response));
        tokio::spawn(async move { axum::serve(listener, server).await });

        let stop = CancellationToken::new();
        let target = NotifyTarget::Url(url.parse().expect("a URL"));
        let notifier = Notifier::start(&[target], Path::new("/"), &stop);
        notifier.notify(alarm(1));
        notifier.notify(alarm(2));
        let error = until_found("the failure is shown", async || notifier.errors().pop()).await;
        assert!(error.starts_with(ERROR_PREFIX) && error.contains("503") && !error.contains("secret"), "{error}");
        accepts.store(true, Ordering::SeqCst);
        for number in [1, 2] {
            assert_eq!(received.recv().await, Some(alarm(number).json));
        }
        until_found("the failure is over", async || notifier.errors().is_empty().then_some(())).await;
        stop.cancel();
    }

    #[tokio::test]
    async fn a_bug_report_keeps_the_status_of_a_failed_command_and_not_its_output() {
        let command = ["sh", "-c", "echo s3cret; exit 3"].map(str::to_owned);
        let error = execute(&command, Path::new("/"), &alarm(1)).await.expect_err("it fails");
        let redacted = updraft_http::redact::redact(&error);
        assert!(error.contains("s3cret") && redacted.contains('3') && !redacted.contains("s3cret"), "{redacted}");
    }

    /// The targets of the examples in `docs/how-to/get-alarms.md`.
    fn examples(change: impl Fn(&str) -> String) -> Vec<NotifyTarget> {
        const DOCS: &str = include_str!("../../../docs/how-to/get-alarms.md");
        let blocks = DOCS.split("```toml\n").skip(1).filter_map(|block| Some(block.split_once("```")?.0));
        let settings = blocks.map(|block| updraft_config::file::parse(&change(block)).expect("a valid configuration"));
        settings.flat_map(|settings| settings.notify.expect("a target")).collect()
    }

    #[tokio::test]
    async fn the_examples_are_valid_and_an_alarm_is_sent_by_email() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let program = scratch.path().join("sendmail");
        let sent = scratch.path().join("sent");
        let script = format!("#!/bin/sh\n[ \"$1\" = -t ] && cat > {0}.new && mv {0}.new {0}\n", sent.display());
        fs::write(&program, script).expect("writable");
        fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("allowed");
        let examples = examples(|text| text.replace("/usr/sbin/sendmail", program.to_str().expect("plain")));
        let [NotifyTarget::Url(_), email @ NotifyTarget::Command(_)] = examples.as_slice() else {
            panic!("{examples:?}")
        };

        let stop = CancellationToken::new();
        let notifier = Notifier::start(std::slice::from_ref(email), scratch.path(), &stop);
        notifier.notify(alarm(1));
        let mail = until_found("the mail", async || fs::read_to_string(&sent).ok()).await;
        assert!(mail.starts_with("To: ops@example.org\nSubject: Updraft: alarm\n\nalarm 1\n"), "{mail}");
        stop.cancel();
    }
}
