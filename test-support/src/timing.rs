//! Assertions that hold only on an idle machine: upper time bounds and exact shares.

/// Like `assert!`, but only if [`checks_timing`]. Use it for every condition that a busy machine can break.
#[macro_export]
macro_rules! assert_timing {
    ($($assertion:tt)*) => {
        if $crate::checks_timing() {
            assert!($($assertion)*);
        }
    };
}

/// Whether `FLOTA_TIMING=1` is set. `.ci/run timing` sets it, and runs one test at a time.
pub fn checks_timing() -> bool {
    std::env::var_os("FLOTA_TIMING").is_some_and(|value| value == "1")
}
