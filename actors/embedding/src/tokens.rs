//! BERT's uncased WordPiece tokenizer.

use tokenizers::models::wordpiece::WordPiece;
use tokenizers::normalizers::bert::BertNormalizer;
use tokenizers::pre_tokenizers::bert::BertPreTokenizer;
use tokenizers::{
    Model as _, NormalizedString, Normalizer as _, OffsetReferential, OffsetType,
    PreTokenizedString, PreTokenizer as _, Result,
};

pub const MAX_TOKENS: usize = 256;
const START: u32 = 101;
const END: u32 = 102;

/// Calls the three steps itself, because the library's generic pipeline would be compiled again in this crate.
pub struct Tokenizer(WordPiece);

impl Tokenizer {
    pub fn new(vocabulary: &[u8]) -> Result<Self> {
        let pieces = WordPiece::read_bytes(vocabulary)?;
        WordPiece::builder().vocab(pieces).build().map(Self)
    }

    pub fn ids(&self, text: &str) -> Result<Vec<u32>> {
        let mut normalized = NormalizedString::from(text);
        BertNormalizer::default().normalize(&mut normalized)?;
        let mut words = PreTokenizedString::from(normalized);
        BertPreTokenizer.pre_tokenize(&mut words)?;

        let mut ids = vec![START];
        for (word, _, _) in words.get_splits(OffsetReferential::Normalized, OffsetType::None) {
            ids.extend(self.0.tokenize(word)?.iter().map(|piece| piece.id));
        }
        ids.truncate(MAX_TOKENS - 1);
        ids.push(END);
        Ok(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_become_their_longest_pieces() {
        let tokenizer = Tokenizer::new(b"un\n##do\n##done\ncafe\n!\n[UNK]").unwrap();
        assert_eq!(
            tokenizer.ids("Undone Café! zzz").unwrap(),
            [START, 0, 2, 3, 4, 5, END]
        );
        assert_eq!(tokenizer.ids(&"! ".repeat(999)).unwrap().len(), MAX_TOKENS);
    }
}
