//! Random numbers, from the operating system or from a seed.

/// A source of random numbers: unpredictable in production, reproducible in tests.
pub trait Random: Send + Sync + 'static {
    fn next_u64(&self) -> u64;

    /// Uniform in `0.0..1.0`.
    fn fraction(&self) -> f64 {
        // An f64 has 53 bits of precision.
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// A thread-local generator seeded by the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRandom;

impl Random for SystemRandom {
    fn next_u64(&self) -> u64 {
        #[cfg(test)]
        if crate::simulation::is_running() {
            return crate::simulation::draw();
        }
        rand::random()
    }
}

/// A reproducible sequence (SplitMix64).
#[derive(Debug)]
pub struct SeededRandom(std::sync::atomic::AtomicU64);

impl SeededRandom {
    pub fn new(seed: u64) -> Self {
        Self(std::sync::atomic::AtomicU64::new(seed))
    }
}

impl Random for SeededRandom {
    fn next_u64(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let state = self
            .0
            .fetch_add(STEP, std::sync::atomic::Ordering::Relaxed)
            .wrapping_add(STEP);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
