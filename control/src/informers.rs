//! Local caches of API objects, shared by the controllers and the scheduler.
//!
//! They are pure: a driver feeds them watch events.

pub(crate) mod cache;
mod index;
mod limits;
pub(crate) mod object;
pub(crate) mod ownership;
mod recent;
pub(crate) mod resource;
pub(crate) mod untyped;

#[cfg(test)]
thread_local! {
    /// Objects that queries have walked over in this thread.
    pub(crate) static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Every query passes its objects through here, so that tests can count the work.
fn visited<T>(object: T) -> T {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
    object
}
