//! Logs the engine's inputs and effects. The engine is a pure function, so these lines explain each of its decisions.
//!
//! Blocks, the messages that schedule them, and periodic inspections come by the thousand: they have the level `trace`,
//! the rest `debug`. Effects are logged in the span of the input that caused them.

use std::fmt::{self, Debug, Write as _};

use tracing::{Level, Span};
use updraft_engine::Engine;
use updraft_engine::io::{
    Effect, Input, InstallEffect, InstallResponse, Now, OperatorCommand, SwarmEffect, SwarmInput,
};
use updraft_http::redact::redact;
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage as Message;

/// Maximum length of a logged value, in bytes. Longer values are truncated, so that a metadata file or a large fleet
/// cannot flood the log.
const MAX_VALUE_BYTES: usize = 600;

/// Passes an input to the engine, and logs it with its effects.
pub(crate) fn handle(engine: &mut Engine, input: Input, now: Now) -> Vec<Effect> {
    if !tracing::enabled!(Level::DEBUG) {
        return engine.handle(input, now);
    }
    let (subject, is_bulk) = subject_of_input(engine, &input);
    let _span = subject.span().entered();
    let has_product = matches!(subject, LogSubject::Product(_));
    // Timers fire many times a second, so only their effects are logged.
    if !matches!(input, Input::Tick | Input::SentOverHttp(0)) {
        log("input", &input, is_bulk);
    }
    let effects = engine.handle(input, now);
    // Events have their own lines.
    for effect in effects.iter().filter(|effect| !matches!(effect, Effect::Event(_))) {
        let (subject, is_bulk) = subject_of_effect(engine, effect);
        let span = if has_product { Span::none() } else { subject.span() };
        span.in_scope(|| log("effect", effect, is_bulk));
    }
    effects
}

/// The peer or the product that an input or an effect concerns.
enum LogSubject<'a> {
    Peer(&'a PeerId),
    Product(&'a Product),
    Node,
}

impl<'a> LogSubject<'a> {
    fn installed_in(engine: &'a Engine, directory: &str) -> Self {
        let mut specs = engine.subscriptions().iter().map(|subscription| &subscription.spec);
        let spec = specs.find(|spec| spec.directory.as_deref() == Some(directory));
        spec.map_or(Self::Node, |spec| Self::Product(&spec.product))
    }

    fn span(&self) -> Span {
        match self {
            Self::Peer(peer) => tracing::debug_span!("swarm", peer = %peer.short()),
            Self::Product(product) => tracing::debug_span!("install", %product),
            Self::Node => Span::none(),
        }
    }
}

/// The subject of an input, and whether inputs of its kind come in bulk.
fn subject_of_input<'a>(engine: &'a Engine, input: &'a Input) -> (LogSubject<'a>, bool) {
    use OperatorCommand::{Hold, Install, RollBack, Unhold};
    use SwarmInput::{BlockArrived, BlockSent, BlockUnwanted, Connected, Control, DialFailed, Disconnected};
    match input {
        Input::Swarm(BlockArrived { peer, .. } | BlockSent { peer, .. } | BlockUnwanted { peer, .. }) => {
            (LogSubject::Peer(peer), true)
        }
        Input::Swarm(Control { peer, message }) => (LogSubject::Peer(peer), schedules_blocks(message)),
        Input::Swarm(
            Connected { peer, .. }
            | Disconnected { peer, .. }
            | DialFailed { peer, .. }
            | SwarmInput::MetaRequested { peer, .. }
            | SwarmInput::MetaResponded { peer, .. },
        ) => (LogSubject::Peer(peer), false),
        Input::Operator(
            Install { product, .. } | RollBack { product, .. } | Hold { product, .. } | Unhold { product, .. },
        ) => (LogSubject::Product(product), false),
        Input::Install { directory, response } => {
            (LogSubject::installed_in(engine, directory), matches!(response, InstallResponse::Inspected { .. }))
        }
        _ => (LogSubject::Node, matches!(input, Input::SentOverHttp(_))),
    }
}

/// Returns the subject of an effect, and whether the effect is bulk traffic, like [`subject_of_input`]. A network
/// effect names its peer itself, so it needs no span.
fn subject_of_effect<'a>(engine: &'a Engine, effect: &'a Effect) -> (LogSubject<'a>, bool) {
    use SwarmEffect::{Cancel, Control, DropBlock, Request, SendBlock};
    match effect {
        Effect::Swarm(Request { .. } | Cancel { .. } | SendBlock { .. } | DropBlock { .. }) => (LogSubject::Node, true),
        Effect::Swarm(Control { message, .. }) => (LogSubject::Node, schedules_blocks(message)),
        Effect::Install { directory, effect } => {
            (LogSubject::installed_in(engine, directory), matches!(effect, InstallEffect::Inspect { .. }))
        }
        Effect::Journal(entry) => (LogSubject::Product(&entry.product), false),
        Effect::Subscribe { product, .. } | Effect::Progress { product, .. } => (LogSubject::Product(product), false),
        _ => (LogSubject::Node, false),
    }
}

fn schedules_blocks(message: &Message) -> bool {
    use Message::{Busy, Cancel, FetchIntent, Have, Request};
    matches!(message, Have { .. } | FetchIntent { .. } | Request { .. } | Cancel { .. } | Busy { .. })
}

fn log(kind: &str, value: &dyn Debug, is_bulk: bool) {
    if is_bulk {
        tracing::trace!("{kind} {}", describe(value));
    } else {
        tracing::debug!("{kind} {}", describe(value));
    }
}

/// Formats a value for the log: its `Debug` text, truncated and with secrets redacted. `Debug` escapes line breaks in
/// text from other machines.
fn describe(value: &dyn Debug) -> String {
    let mut start = TruncatedText(String::new());
    let end = if write!(start, "{value:?}").is_ok() { "" } else { "…" };
    redact(&start.0) + end
}

/// A writer that fails when it is full, which ends the formatting of a large value early.
struct TruncatedText(String);

impl fmt::Write for TruncatedText {
    /// Appends all of `text`, or fails without appending any: [`redact`] would not recognise a truncated secret.
    fn write_str(&mut self, text: &str) -> fmt::Result {
        (self.0.len() + text.len() <= MAX_VALUE_BYTES).then(|| self.0.push_str(text)).ok_or(fmt::Error)
    }
}

#[cfg(test)]
mod tests {
    use updraft_engine::io::{CheckResult, HealthProbe, PreInstallHook, ReleaseStep, StartMethod, StepSettings};
    use updraft_http::redact::REDACTED;

    use super::*;

    #[test]
    fn commands_and_their_output_are_not_logged() {
        let command = || vec!["curl".to_owned(), "--user".to_owned(), "s3cret".to_owned()];
        let transaction = "t1".to_owned();
        let output = "s3cret".to_owned();
        let values: [&dyn Debug; 7] = [
            &PreInstallHook { command: command(), timeout_ms: 1, max_defer_s: 1 },
            &(1, StartMethod::Command(command())),
            &(1, StartMethod::Reboot(command())),
            &StepSettings { unit: None, commands: [(ReleaseStep::Health, command())].into(), timeout_ms: 1 },
            &(1, HealthProbe::Command(command())),
            &HealthProbe::Http("http://localhost/health?key=s3cret".to_owned()),
            &InstallResponse::Checked {
                transaction,
                number: 1,
                result: CheckResult { output, ..CheckResult::default() },
            },
        ];
        for text in values.map(describe) {
            assert!(text.contains(REDACTED) && !text.contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn a_large_value_is_truncated() {
        let text = describe(&Input::Published { head: vec![255; 1 << 20], files: Vec::new() });
        assert!(text.starts_with("Published") && text.len() <= MAX_VALUE_BYTES + '…'.len_utf8(), "{text}");
    }
}
