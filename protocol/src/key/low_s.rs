//! Low-s normalisation of ECDSA signatures on P-256.
//!
//! ECDSA signatures are malleable: if `(r, s)` is valid, so is `(r, n - s)`, where `n` is the order of the curve, and
//! anybody can compute it without the key. A verifier must accept both, because signers (hardware above all) produce
//! both. A head must have a unique encoding, so it carries the one with the smaller `s`, as in Bitcoin's BIP 146.

use ed25519_dalek::pkcs8::spki::der::Encode as _;
use ed25519_dalek::pkcs8::spki::der::asn1::UintRef;

use super::spki::two_integers;

/// The order of P-256's base point (FIPS 186-5 with SP 800-186, 3.2.1.3), big-endian.
const ORDER: [u8; 32] = [
    0xff, 0xff, 0xff, 0xff, 0x00, 0x00, 0x00, 0x00, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xbc, 0xe6, 0xfa,
    0xad, 0xa7, 0x17, 0x9e, 0x84, 0xf3, 0xb9, 0xca, 0xc2, 0xfc, 0x63, 0x25, 0x51,
];

/// Converts an ECDSA signature to its low-s form, in DER: of `(r, s)` and `(r, n - s)`, the one with the smaller `s`.
/// `None` if the bytes are not a DER signature.
pub(super) fn normalise(signature: &[u8]) -> Option<Vec<u8>> {
    let [r, s] = two_integers(signature).ok()?;
    let r = padded(&r)?;
    let s = padded(&s)?;
    let mirrored = order_minus(&s)?;
    [UintRef::new(&r).ok()?, UintRef::new(&s.min(mirrored)).ok()?].to_der().ok()
}

/// Left-pads a big-endian integer with zeros to 32 bytes. `None` if the integer is zero or longer than 32 bytes.
fn padded(number: &[u8]) -> Option<[u8; 32]> {
    let mut padded = [0; 32];
    let start = padded.len().checked_sub(number.len())?;
    padded[start..].copy_from_slice(number);
    (padded != [0; 32]).then_some(padded)
}

/// Computes `n - s`, where `n` is the order of P-256. `None` if `s` exceeds `n`.
fn order_minus(s: &[u8; 32]) -> Option<[u8; 32]> {
    let mut difference = [0; 32];
    let mut borrowed = false;
    for index in (0..32).rev() {
        let (low, first) = ORDER[index].overflowing_sub(s[index]);
        let (low, second) = low.overflowing_sub(u8::from(borrowed));
        difference[index] = low;
        borrowed = first || second;
    }
    (!borrowed).then_some(difference)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn integer(number: &[u8]) -> Vec<u8> {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        let mut content = number[zeros..].to_vec();
        if content.first().is_none_or(|first| *first >= 0x80) {
            content.insert(0, 0);
        }
        tagged(0x02, &content)
    }

    fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).expect("two integers of at most 33 bytes");
        [&[tag, length], content].concat()
    }

    fn signature(r: &[u8; 32], s: &[u8; 32]) -> Vec<u8> {
        tagged(0x30, &[integer(r), integer(s)].concat())
    }

    fn small(value: u8) -> [u8; 32] {
        let mut number = [0; 32];
        number[31] = value;
        number
    }

    #[test]
    fn the_smaller_s_stays_and_the_larger_is_mirrored() {
        let mirrored = order_minus(&small(1)).expect("below the order");
        assert_eq!(normalise(&signature(&small(5), &small(1))), Some(signature(&small(5), &small(1))));
        assert_eq!(normalise(&signature(&small(5), &mirrored)), Some(signature(&small(5), &small(1))));
    }

    #[test]
    fn r_is_never_changed() {
        let large = order_minus(&small(9)).expect("below the order");
        assert_eq!(normalise(&signature(&large, &small(1))), Some(signature(&large, &small(1))));
    }

    #[test]
    fn invalid_der_is_not_normalised() {
        let good = signature(&small(5), &small(200));
        assert!(normalise(&good).is_some());
        let longer = [&good[..], &[0]].concat();
        let padded = tagged(0x30, &[tagged(2, &[0, 5]), integer(&small(1))].concat());
        let negative = tagged(0x30, &[tagged(2, &[0x85]), integer(&small(1))].concat());
        let zero = tagged(0x30, &[integer(&small(5)), tagged(2, &[0])].concat());
        let three = tagged(0x30, &[integer(&small(5)), integer(&small(1)), integer(&small(1))].concat());
        let above = signature(&small(5), &[0xff; 32]);
        for bad in [&[][..], &good[..4], &longer, &padded, &negative, &zero, &three, &above] {
            assert_eq!(normalise(bad), None, "{bad:02x?}");
        }
    }

    proptest! {
        #[test]
        fn both_forms_of_a_signature_normalise_alike(r in 1..=u8::MAX, s: [u8; 32]) {
            prop_assume!(s != [0; 32]);
            let Some(mirrored) = order_minus(&s) else { return Ok(()) };
            let form = normalise(&signature(&small(r), &s));
            prop_assert!(form.is_some());
            prop_assert_eq!(&form, &normalise(&signature(&small(r), &mirrored)));
            prop_assert_eq!(form.as_deref().and_then(normalise), form);
        }
    }
}
