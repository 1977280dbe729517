//! Shares of the store's quota on which servers and `kontiki status` agree.

/// Of the quota. From here on, `kontiki status` warns.
pub const NEAR_PERCENT: u64 = 80;

/// Any closer to the quota, the next write would raise the alarm again.
pub const DISARM_BELOW_PERCENT: u64 = 95;
