//! The comparison of one value: as the last `apply` set it, as it is now, and as the file has it.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueVerdict {
    /// The file has the present value.
    Same,
    /// The value of the file is applied.
    Apply,
    /// The value was changed since the last `apply`, and the file was not: it stays, and is shown.
    Keep,
    /// Both were changed since: refused.
    Conflict,
}

/// Compares a value; `last` is what the last `apply` set, if one did.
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
            assert_eq!(
                compare(last.as_ref(), &present, &file),
                verdict,
                "{last:?} {present} {file}"
            );
        }
    }
}
