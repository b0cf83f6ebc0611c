//! Three-way comparison of one value: last applied, current, and in the file.

/// Result of comparing a value's last applied, current and file versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueVerdict {
    /// The file already has the current value.
    Same,
    /// The value of the file is applied.
    Apply,
    /// The live value changed since the last `apply` and the file did not. The live value stays and
    /// is shown in the plan.
    Keep,
    /// Both the live value and the file changed since the last `apply`. The apply is refused.
    Conflict,
}

/// Compares a value three ways. `last` is the value set by the last `apply`, if any.
pub fn compare<T: PartialEq + ?Sized>(last: Option<&T>, present: &T, file: &T) -> ValueVerdict {
    match last {
        _ if file == present => ValueVerdict::Same,
        Some(last) if last == present => ValueVerdict::Apply,
        Some(last) if last == file => ValueVerdict::Keep,
        Some(_) => ValueVerdict::Conflict,
        None => ValueVerdict::Apply,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apply_does_not_undo_what_it_did_not_do() {
        for (last, present, file, verdict) in [
            (None, 1, 1, ValueVerdict::Same),
            (None, 1, 2, ValueVerdict::Apply),
            (Some(1), 1, 2, ValueVerdict::Apply),
            (Some(1), 2, 1, ValueVerdict::Keep),
            (Some(1), 2, 2, ValueVerdict::Same),
            (Some(1), 2, 3, ValueVerdict::Conflict),
        ] {
            assert_eq!(compare(last.as_ref(), &present, &file), verdict, "{last:?} {present} {file}");
        }
    }
}
