//! Proves `Send` and `Sync` once for the types that every handler borrows.
//!
//! Otherwise the compiler derives them again, through all of Raft and the state machine, for each async function.

/// Takes a struct with all its field names. It fails to compile if a field is missing or is not `Send` and `Sync`.
#[macro_export]
macro_rules! thread_safe {
    ($name:ident { $($field:tt),* }) => {
        const _: fn(&$name) = |value| {
            const fn check<T: Send + Sync>(_: &T) {}
            let $name { $($field: _),* } = value;
            $(check(&value.$field);)*
        };
        // SAFETY: the exhaustive check above is the condition under which the compiler implements both traits.
        #[allow(unsafe_code)]
        unsafe impl Send for $name {}
        #[allow(unsafe_code)]
        unsafe impl Sync for $name {}
    };
}
