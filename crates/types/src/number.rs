//! Arithmetic whose result fits because of an invariant.
//!
//! A debug build checks the invariant. A release build clamps, because a panic while an entry is
//! applied would stop every node. Where a number may really be out of range, as one from a client,
//! a clock or a file, return an error or use the saturating operations of `std`.

use std::ops::Sub;

/// The type of a length field in a format.
pub trait LengthField {
    const MAX: Self;
}

impl LengthField for u8 {
    const MAX: Self = Self::MAX;
}

impl LengthField for u16 {
    const MAX: Self = Self::MAX;
}

impl LengthField for u32 {
    const MAX: Self = Self::MAX;
}

/// Converts a length or an offset that a limit keeps within its field.
#[track_caller]
pub fn narrow<T: LengthField>(number: impl TryInto<T>) -> T {
    let narrowed = number.try_into().ok();
    debug_assert!(narrowed.is_some(), "a number does not fit its field");
    narrowed.unwrap_or(T::MAX)
}

/// Takes from a total what was added to it before.
#[track_caller]
pub fn subtract<T: Copy + Ord + Sub<Output = T>>(total: &mut T, part: T) {
    debug_assert!(part <= *total, "a total lacks one of its parts");
    *total = *total - part.min(*total);
}
