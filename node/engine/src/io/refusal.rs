//! Why something that an operator asks for is refused.

/// The texts are for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandRefusal {
    /// It is as the operator wants it already.
    #[error("{0}")]
    NothingToDo(String),
    /// The clock is before the date on which this program was built.
    #[error("{0}")]
    ClockIsWrong(String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for CommandRefusal {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}
