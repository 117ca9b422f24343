//! The slots of a grant.

use super::fields::MASK_DIGITS_MAX;

/// Slots in rising order. Only a weighted grant allocates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Slots {
    /// A lock, a key set or a reader.
    #[default]
    None,
    One(u32),
    Several(Box<[u32]>),
}

impl Slots {
    /// Reads lower-case hex, whose bit N is slot N. Returns `None` if it is malformed.
    pub(crate) fn from_mask(mask: &[u8]) -> Option<Self> {
        if mask.is_empty() || mask.len() > MASK_DIGITS_MAX {
            return None;
        }
        let mut slots = Vec::new();
        for (first, digit) in (0..).step_by(4).zip(mask.iter().rev()) {
            let bits = b"0123456789abcdef".iter().position(|known| known == digit)?;
            slots.extend((0..4).filter(|bit| bits >> bit & 1 == 1).map(|bit| first + bit));
        }
        Some(if slots.is_empty() { Self::None } else { Self::Several(slots.into()) })
    }

    pub(crate) fn as_slice(&self) -> &[u32] {
        match self {
            Self::None => &[],
            Self::One(slot) => std::slice::from_ref(slot),
            Self::Several(slots) => slots,
        }
    }

    /// Whether these can answer a request for `weight` of `limit` permits. The limit is 0 for any kind of lock.
    pub(crate) fn fit(&self, weight: u16, limit: u16) -> bool {
        let has_the_form = match self {
            Self::None => limit == 0,
            Self::One(_) => weight == 1,
            Self::Several(slots) => weight > 1 && slots.len() == usize::from(weight),
        };
        has_the_form && self.as_slice().last().is_none_or(|&highest| highest < u32::from(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::fields::PERMITS_MAX;

    #[test]
    fn a_mask_has_at_most_the_largest_limit() {
        let all = Slots::from_mask(&[b'f'; MASK_DIGITS_MAX]).unwrap();
        assert_eq!(all.as_slice(), Vec::from_iter(0..u32::from(PERMITS_MAX)));
        assert_eq!(Slots::from_mask(&[b'f'; MASK_DIGITS_MAX + 1]), None);
    }

    #[test]
    fn slots_fit_only_their_weight_and_a_limit_above_them() {
        let three = Slots::from_mask(b"23").unwrap();
        assert_eq!(three.as_slice(), [0, 1, 5]);
        assert!(three.fit(3, 6) && Slots::One(5).fit(1, 6) && Slots::None.fit(1, 0));
        assert!(!three.fit(3, 5) && !three.fit(2, 6) && !three.fit(4, 6) && !three.fit(1, 0));
        assert!(!Slots::One(5).fit(1, 5) && !Slots::One(0).fit(1, 0) && !Slots::One(0).fit(2, 6));
        assert!(!Slots::None.fit(1, 6) && !Slots::from_mask(b"1").unwrap().fit(1, 6));
    }
}
