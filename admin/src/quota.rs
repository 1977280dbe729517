//! Shares of the store's quota on which servers and `kontiki status` agree.

/// `kontiki status` warns from this share of the quota on.
pub const NEAR_PERCENT: u64 = 80;

/// Any closer to the quota, the next write would raise the alarm again.
pub const DISARM_BELOW_PERCENT: u64 = 95;
