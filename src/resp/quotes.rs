//! Quotes in an inline request, as Redis and Valkey parse them (`sdssplitargs` in sds.c). Input
//! that they parse differently is refused: Valkey 9 allows an argument to continue after a closing
//! quote.

/// The position relative to quotes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum QuoteState {
    /// Outside of quotes.
    #[default]
    Outside,
    /// After a `"`.
    Double,
    /// After a `"` and a backslash, which escapes the next byte.
    DoubleEscape,
    /// After a `'`.
    Single,
    /// After a `'` and a backslash, which escapes a `'`.
    SingleEscape,
    /// After a closing quote: the argument must end here.
    Closed,
}

impl QuoteState {
    /// Processes the next byte of the line. Returns false if it is not allowed.
    pub(super) fn push(&mut self, byte: u8) -> bool {
        *self = match (*self, byte) {
            (QuoteState::Outside, b'"') => QuoteState::Double,
            (QuoteState::Outside, b'\'') => QuoteState::Single,
            (QuoteState::Outside, _) => QuoteState::Outside,
            (QuoteState::Double, b'"') | (QuoteState::Single, b'\'') => QuoteState::Closed,
            (QuoteState::Double, b'\\') => QuoteState::DoubleEscape,
            (QuoteState::Double | QuoteState::DoubleEscape, _) => QuoteState::Double,
            (QuoteState::Single | QuoteState::SingleEscape, b'\\') => QuoteState::SingleEscape,
            (QuoteState::Single | QuoteState::SingleEscape, _) => QuoteState::Single,
            (QuoteState::Closed, b' ' | b'\t' | b'\r') => QuoteState::Outside,
            (QuoteState::Closed, _) => return false,
        };
        true
    }

    /// Whether the line may end here.
    pub(super) fn may_end(self) -> bool {
        matches!(self, QuoteState::Outside | QuoteState::Closed)
    }
}

/// C's `isspace`.
pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}
