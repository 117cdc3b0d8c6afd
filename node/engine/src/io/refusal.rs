//! Refusals of an operator's commands.

/// The reason why an operator's command is refused. Each variant holds a human-readable message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandRefusal {
    /// The requested state is already in effect.
    #[error("{0}")]
    NothingToDo(String),
    /// The clock is before the date on which this program was built.
    #[error("{0}")]
    ClockIsWrong(String),
    /// A gate is closed.
    #[error("{0}")]
    Blocked(String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for CommandRefusal {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}
