//! `Debug` for a backend's inner types, whose other fields may hold secrets or owner IDs (I12).

/// Implements `Debug` with one field: `debug_one_field!(Waiter, name = request.name)`.
#[macro_export]
macro_rules! debug_one_field {
    ($name:ident, $label:ident = $($value:tt)+) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name)).field(stringify!($label), &self.$($value)+).finish_non_exhaustive()
            }
        }
    };
}
