//! Counts work in a gauge for as long as the work lasts.

use prometheus::IntGauge;

/// Raises a gauge until it is dropped, so that cancelled work is not counted for ever.
#[must_use]
pub(crate) struct InProgress<'a>(&'a IntGauge);

impl<'a> InProgress<'a> {
    pub(crate) fn start(gauge: &'a IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
