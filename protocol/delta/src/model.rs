//! The coder's models: adaptive probabilities, in integers only, so that every machine decodes the same.
//!
//! A [`BitModel`] learns how often a bit is one. Several of them, each selected by a different context, can be mixed
//! (logistic mixing, as in PAQ): the mixer learns which of them are right. Example: the byte `8B` of old code was
//! replaced. The byte after it says "likely", the same edit seen before says "surely", so the result is near "surely".

use std::array::from_fn;

use crate::coder::PatchCoder;

/// An adaptive estimate of the probability that a bit is set. The upper 12 bits hold the probability in 1/4096, the
/// lowest 4 bits the number of observations. Early observations change the estimate most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitModel(u16);

/// The learning rate of a `BitModel` after `n` observations, in 1/65536: 65536 / (n + 1.6).
const LEARNING_RATE: [i32; 16] = {
    let mut table = [0; 16];
    let mut seen = 0;
    while seen < 16 {
        table[seen] = 655_360 / (10 * seen as i32 + 16);
        seen += 1;
    }
    table
};

impl BitModel {
    pub(crate) const NEW: Self = Self(1 << 15);

    fn update(&mut self, bit: bool) {
        let probability = i32::from(self.0 >> 4);
        let seen = self.0 & 15;
        let target = if bit { 4095 } else { 0 };
        let step = ((target - probability) * LEARNING_RATE[usize::from(seen)] + 32768) >> 16;
        self.0 = ((probability + step).clamp(1, 4094) as u16) << 4 | (seen + 1).min(15);
    }

    #[inline]
    pub(crate) fn code(&mut self, coder: &mut impl PatchCoder, bit: bool) -> bool {
        let bit = coder.bit(bit, u32::from(self.0 | 15));
        self.update(bit);
        bit
    }
}

/// A probability model for numbers of any size. As in Elias gamma coding, it first codes how many bits follow the
/// highest set bit, and then those bits.
#[derive(Debug)]
pub(crate) struct NumberModel {
    counts: Vec<[BitModel; 1 << Self::COUNT_BITS]>,
    digits: [[BitModel; 1 << Self::MODELLED_BITS]; Self::MAX_DIGITS + 1],
}

impl NumberModel {
    const MAX_DIGITS: usize = 40;
    const COUNT_BITS: u32 = 6;
    /// Number of leading bits of a number that are predicted. The lower bits are noise, and are coded raw.
    const MODELLED_BITS: usize = 3;

    /// Creates a model with `contexts` contexts. Each context learns its own distribution of bit lengths.
    pub(crate) fn new(contexts: usize) -> Self {
        let counts = vec![[BitModel::NEW; 1 << Self::COUNT_BITS]; contexts];
        Self { counts, digits: [[BitModel::NEW; 1 << Self::MODELLED_BITS]; Self::MAX_DIGITS + 1] }
    }

    /// Codes a number below 2^40 - 1.
    pub(crate) fn code(&mut self, coder: &mut impl PatchCoder, number: u64, context: usize) -> u64 {
        let number = number.wrapping_add(1).max(1);
        let count = code_tree(coder, &mut self.counts[context], u64::from(number.ilog2()), Self::COUNT_BITS as usize);
        let count = (count as usize).min(Self::MAX_DIGITS);
        let others = count.saturating_sub(Self::MODELLED_BITS);
        let modelled = code_tree(coder, &mut self.digits[count], number >> others, count - others);
        let value = (1 << (count - others) | modelled) << others | coder.raw_bits(number, others);
        value - 1
    }

    /// Codes a number that may be negative.
    pub(crate) fn code_signed(&mut self, coder: &mut impl PatchCoder, number: i64, context: usize) -> i64 {
        let folded = self.code(coder, (number << 1 ^ number >> 63) as u64, context);
        (folded >> 1) as i64 ^ -((folded & 1) as i64)
    }
}

/// Codes and returns the lowest `count` bits of `number`, each predicted from the higher ones. `bits` is a binary tree
/// of [`BitModel`]s with at least `1 << count` entries; index 0 is unused.
pub(crate) fn code_tree(coder: &mut impl PatchCoder, bits: &mut [BitModel], number: u64, count: usize) -> u64 {
    let mut prefix = 1;
    for index in (0..count).rev() {
        let bit = bits[prefix].code(coder, number >> index & 1 == 1);
        prefix = prefix << 1 | usize::from(bit);
    }
    (prefix ^ 1 << count) as u64
}

/// Samples of the logistic function 65536 / (1 + e^-x), for x = -8 to 8 in steps of a quarter.
const LOGISTIC: [u16; 65] = [
    22, 28, 36, 47, 60, 77, 98, 126, 162, 208, 267, 342, 439, 562, 720, 922, 1179, 1506, 1921, 2446, 3108, 3938, 4971,
    6249, 7812, 9702, 11955, 14595, 17625, 21025, 24743, 28693, 32768, 36843, 40793, 44511, 47911, 50941, 53581, 55834,
    57724, 59287, 60565, 61598, 62428, 63090, 63615, 64030, 64357, 64614, 64816, 64974, 65097, 65194, 65269, 65328,
    65374, 65410, 65438, 65459, 65476, 65489, 65500, 65508, 65514,
];

/// Table that maps a logit (-2048 to 2047, in 1/256) to a probability in 1/65536. Interpolates linearly between the
/// samples in `LOGISTIC`.
const SQUASH: [u16; 4096] = {
    let mut table = [0; 4096];
    let mut at = 0;
    while at < 4096 {
        let left = LOGISTIC[at / 64] as u32;
        let right = LOGISTIC[at / 64 + 1] as u32;
        table[at] = (left + (right - left) * (at as u32 % 64) / 64) as u16;
        at += 1;
    }
    table
};

/// Table that maps a probability in 1/4096 to its logit. The inverse of `SQUASH`.
const STRETCH: [i16; 4096] = {
    let mut table = [0; 4096];
    let mut probability = 0;
    let mut evidence = 0;
    while probability < 4096 {
        while evidence < 4095 && (SQUASH[evidence] as usize) < probability * 16 + 8 {
            evidence += 1;
        }
        table[probability] = evidence as i16 - 2048;
        probability += 1;
    }
    table
};

/// Number of predictions that a mixer combines.
pub(crate) const MIXER_INPUTS: usize = 2;

/// A logistic mixer, which combines several predictions of one bit. Holds the weight of each input, in 1/16384. A more
/// confident input changes its weight faster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitMixer([i32; MIXER_INPUTS]);

impl BitMixer {
    /// A mixer with the initial weights, whose sum is a little over 1.
    pub(crate) const NEW: Self = Self([10_000; MIXER_INPUTS]);
    /// The largest weight, 8. Without a bound, a million well predicted bits would overflow the sums.
    const MAX: i32 = 1 << 17;

    /// Encodes or decodes one bit, with a probability that combines the predictions of `inputs`.
    #[inline]
    pub(crate) fn code(
        &mut self,
        coder: &mut impl PatchCoder,
        inputs: [&mut BitModel; MIXER_INPUTS],
        bit: bool,
    ) -> bool {
        let evidence: [i32; MIXER_INPUTS] = from_fn(|input| STRETCH[usize::from(inputs[input].0 >> 4)].into());
        let sum: i32 = evidence.iter().zip(&self.0).map(|(evidence, weight)| evidence * weight).sum();
        let one = u32::from(SQUASH[((sum >> 14).clamp(-2047, 2047) + 2048) as usize]);
        let bit = coder.bit(bit, one);
        let error = ((i32::from(bit) << 16) - one as i32) >> 1;
        for (weight, evidence) in self.0.iter_mut().zip(evidence) {
            let change = (error * evidence + (1 << 14)) >> 15;
            *weight = (*weight + change).clamp(-Self::MAX, Self::MAX);
        }
        for input in inputs {
            input.update(bit);
        }
        bit
    }
}

/// The probability model of half a byte: a [`BitModel`] for each prefix of its bits. Aligned in memory, because these
/// models are read together.
#[derive(Clone, Copy, Debug)]
#[repr(align(32))]
struct NibbleModel([BitModel; 16]);

/// A probability model that predicts each byte from two contexts. Contexts are hashed, so contexts with the same hash
/// share their statistics.
#[derive(Debug)]
pub(crate) struct ByteModel {
    nibbles: [Vec<NibbleModel>; MIXER_INPUTS],
    mixers: Vec<BitMixer>,
}

impl ByteModel {
    const HASH_BITS: u32 = 14;

    /// Creates a model with `sets` mixers. Each learns its own weights.
    pub(crate) fn new(sets: usize) -> Self {
        let nibbles = from_fn(|_| vec![NibbleModel([BitModel::NEW; 16]); 1 << Self::HASH_BITS]);
        Self { nibbles, mixers: vec![BitMixer::NEW; sets] }
    }

    pub(crate) fn code(
        &mut self,
        coder: &mut impl PatchCoder,
        byte: u8,
        contexts: [u32; MIXER_INPUTS],
        set: usize,
    ) -> u8 {
        let mixer = &mut self.mixers[set];
        let [first, second] = &mut self.nibbles;
        // The bits so far, after a one.
        let mut value = 1;
        for half in 0..2 {
            let [a, b] = contexts.map(|context| Self::slot(context, value));
            let first = &mut first[a].0;
            let second = &mut second[b].0;
            let mut node = 1;
            for index in 0..4 {
                let bit = byte >> (7 - half * 4 - index) & 1 == 1;
                let inputs = [&mut first[node & 15], &mut second[node & 15]];
                let bit = mixer.code(coder, inputs, bit);
                node = node << 1 | usize::from(bit);
                value = value << 1 | usize::from(bit);
            }
        }
        value as u8
    }

    /// The hash table index of the `NibbleModel` for `context`. `prefix` is a set bit, followed by the bits of the byte
    /// that are already coded.
    fn slot(context: u32, prefix: usize) -> usize {
        let hash = (u64::from(context) | (prefix as u64) << 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        ((hash ^ hash >> 32).wrapping_mul(0xD6E8_FEB8_6659_FD93) >> (64 - Self::HASH_BITS)) as usize
    }
}

/// Hashes two numbers into one, from which a model's table index is taken.
pub(crate) fn hash(a: u32, b: u32) -> u32 {
    (a.wrapping_mul(0x9E37_79B1) ^ b).wrapping_mul(0x85EB_CA6B) ^ a >> 15
}
