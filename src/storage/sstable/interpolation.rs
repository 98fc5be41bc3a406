//! Interpolation search over sorted tokens: finds blocks in the index and partitions in a block.
//!
//! Tokens are uniformly distributed hashes, so a token's value predicts its position. A few probes find it, whereas
//! binary search needs one per doubling, nearly all of them cache misses (Perl, Itai and Avni, 1978). Skewed data, such
//! as a wide partition, falls back to binary search.

use std::cmp::Ordering;

use trefoil_model::Token;

/// The maximum number of interpolation steps. After them, the search continues by bisection.
const GUESSES_MAX: u32 = 6;

/// The number and the bounds of a sequence of ascending tokens.
#[derive(Debug, Clone, Copy)]
pub(super) struct Spread {
    pub(super) count: u32,
    /// The first and the last token. They are meaningless if `count` is 0.
    pub(super) ends: (Token, Token),
}

impl Spread {
    /// No tokens.
    pub(super) const EMPTY: Spread = Spread { count: 0, ends: (Token(0), Token(0)) };

    /// The index at which the search for `token` begins. It is below the count, or 0 if there are no tokens.
    pub(super) fn guess(self, token: Token) -> u32 {
        let (below, above) = self.ends;
        if token <= below {
            return 0;
        }
        if token >= above {
            return self.count.saturating_sub(1);
        }

        let distance = |to: Token| (to.0 as u64).wrapping_sub(below.0 as u64);
        // The highest 32 bits of both distances are precise enough, and keep the product within 64 bits.
        let shift = 32_u32.saturating_sub(distance(above).leading_zeros());
        ((distance(token) >> shift) * u64::from(self.count) / ((distance(above) >> shift) + 1)) as u32
    }

    /// Counts the leading wanted items: all with a lower token than `token`, none with a higher one, and a leading run
    /// of those with an equal one. `is_wanted` is called only for the last kind.
    #[inline]
    pub(super) fn leading<E>(
        self,
        token: Token,
        token_at: impl Fn(u32) -> Result<Token, E>,
        is_wanted: impl Fn(u32) -> Result<bool, E>,
    ) -> Result<u32, E> {
        let mut low = 0;
        let mut left = self;
        let mut guesses = GUESSES_MAX;
        while left.count > 0 {
            let before = if guesses > 0 { left.guess(token) } else { left.count / 2 };
            guesses = guesses.saturating_sub(1);

            let found = token_at(low + before)?;
            let is_wanted = match found.cmp(&token) {
                Ordering::Less => true,
                Ordering::Equal => {
                    // The next guess is its neighbour, which ends the search unless the token is there many times.
                    guesses = guesses.min(1);
                    is_wanted(low + before)?
                }
                Ordering::Greater => false,
            };

            if is_wanted {
                low += before + 1;
                left = Spread { count: left.count - before - 1, ends: (found, left.ends.1) };
            } else {
                left = Spread { count: before, ends: (left.ends.0, found) };
            }
        }
        Ok(low)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::convert::Infallible;

    use super::*;

    /// How many of the tokens are at most `sought`, and how many looks that took.
    fn search(tokens: &[Token], sought: Token) -> (u32, u32) {
        let spread = Spread { count: tokens.len() as u32, ends: (tokens[0], tokens[tokens.len() - 1]) };
        let looks = Cell::new(0);
        let token_at = |at: u32| {
            looks.set(looks.get() + 1);
            Ok::<_, Infallible>(tokens[at as usize])
        };
        let Ok(leading) = spread.leading(sought, token_at, |_| Ok(true));
        (leading, looks.get())
    }

    /// Once a token was found the rest used to be halved, which looked at far ones: each partition that is there is such a case.
    #[test]
    fn hashes_are_found_in_half_the_looks_that_halving_takes() {
        let mut tokens: Vec<Token> = (0..4_096_u32).map(|number| Token::of(&number.to_be_bytes())).collect();
        tokens.sort_unstable();
        let mut looks = 0;
        for (at, token) in tokens.iter().enumerate() {
            let (leading, taken) = search(&tokens, *token);
            assert_eq!(leading, at as u32 + 1);
            looks += taken;
        }
        assert!(looks <= 4_096 * 12 / 2, "{looks} looks for 4,096 tokens");
    }

    #[test]
    fn tokens_that_somebody_chose_take_only_the_guesses_more_than_halving() {
        let crowded = (0..4_095).map(Token).chain([Token(i64::MAX)]).collect::<Vec<_>>();
        for (tokens, sought, expected) in [(crowded, Token(4_000), 4_001), (vec![Token(7); 4_096], Token(7), 4_096)] {
            let (leading, looks) = search(&tokens, sought);
            assert_eq!(leading, expected);
            assert!(looks <= 13 + GUESSES_MAX, "{looks} looks");
        }
    }
}
