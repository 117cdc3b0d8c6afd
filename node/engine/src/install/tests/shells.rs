//! The responses of the shells in the model: prompt, late or failed.

use super::*;

impl World {
    pub(super) fn answer(&mut self, index: usize, answer: Answer, most: usize) {
        if self.open.is_empty() {
            return;
        }
        let open = self.open.remove(index % self.open.len());
        self.deliver(open, answer, most);
    }

    /// The answer to a command is late.
    pub(super) fn delay(&mut self, index: usize) {
        let is_command =
            |(at, open): (usize, &Open)| matches!(open, Open::Activate(..) | Open::Check(..)).then_some(at);
        let commands: Vec<usize> = self.open.iter().enumerate().filter_map(is_command).collect();
        if !commands.is_empty() {
            let at = commands[index % commands.len()];
            self.late.push(self.open.remove(at));
        }
    }

    pub(super) fn deliver(&mut self, open: Open, answer: Answer, most: usize) {
        let (open, answer, was_begun) = match open {
            Open::Refused(open) => (*open, Answer::Place, false),
            open => (open, answer, true),
        };
        let failure = |fault| Err(StepFailure { reason: "it broke".to_owned(), cause: fault });
        let result = match answer {
            Answer::Bad => failure(FailureCause::Release),
            Answer::Place => failure(FailureCause::Environment),
            Answer::Starter if matches!(open, Open::Activate(..)) => failure(FailureCause::Starter),
            // Steps on disk need nobody.
            Answer::Good | Answer::Starter => Ok(()),
        };
        match open {
            Open::Stage(transaction) => self.subscription.staged(&transaction, result.map(|()| None), self.now_ms),
            Open::Switch(transaction, release_dir) => {
                // A tree that was unpacked is there.
                let result = if answer == Answer::Bad { failure(FailureCause::Environment) } else { result };
                if result.is_ok() {
                    self.current = Some(release_dir);
                }
                self.subscription.switch_ended(&transaction, result, self.now_ms);
            }
            // What is asked to end itself gives no answer.
            Open::Activate(..) if self.is_own && answer == Answer::Good => return self.restart(),
            Open::Activate(transaction, _) => {
                if matches!(answer, Answer::Place | Answer::Starter)
                    && was_begun
                    && let Some(count) = self.starts.get_mut(&transaction)
                {
                    // Its line could not be written, or nobody could be asked: it was not started.
                    *count = count.saturating_sub(1);
                }
                self.subscription.activated(&transaction, result, self.now_ms);
            }
            Open::Check(transaction, number) => {
                self.last_check = Some(result.is_ok());
                let result =
                    CheckResult { failure: result.err().map(|failure| failure.reason), ..CheckResult::default() };
                self.subscription.checked(&transaction, number, result, self.now_ms);
            }
            Open::Refused(_) => {}
        }
        self.carry_out(most);
        if most < usize::MAX {
            self.restart();
        }
    }
}
