//! The ways in which a story fails.

/// `world` is the name of one of the story's runs, such as `with faults`.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{world}, the story does not settle")]
    Unsettled { world: &'static str },
    #[error("an event loop has panicked")]
    LoopPanicked,
    /// The event loop has caught the panic, and reported it in an Event with this message.
    #[error("{0}")]
    CaughtPanic(String),
    /// A request breaks an invariant, whatever the API makes of it.
    #[error("{request} {violation}")]
    Request {
        request: String,
        violation: &'static str,
    },
    #[error("{world}, {request} {violation}")]
    Write {
        world: &'static str,
        request: String,
        violation: &'static str,
    },
    /// A step ends differently with faults, and no race explains it.
    #[error("faults change {step:?}:{difference}")]
    OtherEnd { step: String, difference: String },
}
