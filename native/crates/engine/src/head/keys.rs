//! Encrypts and decrypts the blocks of the head's volume (`docs/internals/encryption.md`).
//!
//! Everything between a client's request and its reply is ciphertext under the volume's key, so
//! checksums, parity, undos, merges and takeovers work without one. [`Keys`] owns the ciphers, and the
//! sub-requests that wait for them.

use bytes::Bytes;
use shoal_types::cipher::{Cipher, KeyId, is_hole};
use shoal_types::{AlignedBuf, BLOCK_BYTES, BlockState, mutant};

use super::api::ClientError;
use super::layers::Chain;
use super::sub_request::{Next, Patch, SubRequest, Work};
use crate::common::Key;
use crate::cover::cover;

/// The key under which layers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LayerKey {
    /// The layers are not encrypted.
    #[default]
    Plain,
    /// The layers are encrypted with this key.
    Encrypted(KeyId),
    /// The key was in a cluster state that is lost, so the layers cannot be read (rule K8).
    Lost,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    ciphers: Vec<Cipher>,
    waiting: Vec<Key>,
}

impl Keys {
    /// Adds ciphers. Returns the sub-requests that have waited, for the caller to start again.
    pub(super) fn add(&mut self, ciphers: Vec<Cipher>) -> Vec<Key> {
        self.ciphers.retain(|known| !ciphers.contains(known));
        self.ciphers.extend(ciphers);
        self.take_waiting()
    }

    pub(super) fn take_waiting(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.waiting)
    }

    /// Returns the step of a sub-request that cannot start for lack of a key (rule K5).
    pub(super) fn hold(&mut self, sub: &SubRequest, chain: &Chain) -> Option<Next> {
        let inherited = || chain.ancestors.iter().map(|ancestor| ancestor.key);
        let converts = || inherited().any(|key| key != chain.key);
        let needs_keys = match sub.work {
            Work::Sweep { is_flatten } => is_flatten && converts(),
            Work::Read | Work::Merge(_) => true,
            _ => sub.is_plaintext,
        };
        if !needs_keys {
            return None;
        }
        let mut all = inherited().chain([chain.key]);
        match all.find(|key| *key != LayerKey::Plain && self.find(*key).is_none())? {
            LayerKey::Lost if !matches!(sub.work, Work::Sweep { .. }) => {
                let offset = sub.block * BLOCK_BYTES as u64;
                Some(Next::Finish(Err(ClientError::BadBlock { offset })))
            }
            _ => {
                cover!("request waits for a key");
                self.waiting.push(sub.key);
                Some(Next::Wait)
            }
        }
    }

    /// Encrypts a client's whole blocks, once (rule K1).
    pub(super) fn encrypt_write(&self, sub: &mut SubRequest, chain: &Chain) {
        if std::mem::take(&mut sub.is_plaintext)
            && let (Some(cipher), Work::Raw(data)) = (self.get(chain.key), &mut sub.work)
        {
            let mut blocks = AlignedBuf::from_slice(data);
            cipher.encrypt(sub.block, &mut blocks);
            *data = blocks.freeze();
        }
    }

    /// Decrypts the result of a client's read.
    pub(super) fn decrypt_read(&self, sub: &mut SubRequest, chain: &Chain) {
        if matches!(sub.work, Work::Read) {
            self.convert(sub, chain.key, LayerKey::Plain);
        }
    }

    /// Converts the blocks that were fetched from the ancestor at `level` to the volume's key (rule K3).
    pub(super) fn adopt_blocks(&self, sub: &mut SubRequest, level: u8, chain: &Chain) {
        mutant!(AncestorKeyIgnored => return);
        if let Some(index) = usize::from(level).checked_sub(1) {
            self.convert(sub, chain.ancestors[index].key, chain.key);
        }
    }

    fn convert(&self, sub: &mut SubRequest, from: LayerKey, to: LayerKey) {
        if from == to {
            return;
        }
        let found = &mut sub.fetch.found;
        let mut buffer = AlignedBuf::with_capacity(found.len() * BLOCK_BYTES);
        for (block, data) in data_blocks(sub.block, found) {
            let at = buffer.len();
            buffer.extend_from_slice(data);
            self.decrypt(from, block, &mut buffer[at..]);
            self.encrypt(to, block, &mut buffer[at..]);
        }
        let mut converted = buffer.freeze();
        data_blocks(sub.block, found).for_each(|(_, data)| *data = converted.split_to(BLOCK_BYTES));
    }

    /// Applies a patch to the stored content `old` of the block with the number `block`.
    pub(super) fn patch(
        &self,
        block: u64,
        old: &BlockState,
        patch: &Patch,
        chain: &Chain,
    ) -> Bytes {
        let key = chain.key;
        mutant!(PatchOnCiphertext => let key = LayerKey::Plain);
        let mut bytes = match old {
            BlockState::Data { data, .. } => {
                let mut bytes = AlignedBuf::from_slice(data);
                self.decrypt(key, block, &mut bytes);
                bytes
            }
            BlockState::Absent | BlockState::Pass | BlockState::Zero => {
                AlignedBuf::zeroed(BLOCK_BYTES)
            }
            BlockState::Lost { .. } => unreachable!("a read never returns a lost block"),
        };
        match patch {
            Patch::Data { data, .. } => bytes[patch.range()].copy_from_slice(data),
            Patch::Zeros { .. } => bytes[patch.range()].fill(0),
        }
        self.encrypt(key, block, &mut bytes);
        bytes.freeze()
    }

    fn encrypt(&self, key: LayerKey, block: u64, bytes: &mut [u8]) {
        if let Some(cipher) = self.get(key) {
            cipher.encrypt(block, bytes);
        }
    }

    /// Decrypts one block. Erasure coding stores and rebuilds holes as zeros (rule K2).
    fn decrypt(&self, key: LayerKey, block: u64, bytes: &mut [u8]) {
        let Some(cipher) = self.get(key) else { return };
        mutant!(ZeroBlockDecrypted => return cipher.decrypt(block, bytes));
        if !is_hole(bytes) {
            cipher.decrypt(block, bytes);
        }
    }

    /// Returns the cipher of a key that `hold` has checked; `None` for plaintext.
    fn get(&self, key: LayerKey) -> Option<&Cipher> {
        let cipher = self.find(key);
        assert!(cipher.is_some() || key == LayerKey::Plain, "a request started without its key");
        cipher
    }

    fn find(&self, key: LayerKey) -> Option<&Cipher> {
        self.ciphers.iter().find(|cipher| LayerKey::Encrypted(cipher.id()) == key)
    }
}

/// Iterates over the blocks that have data, each with its number.
fn data_blocks(first: u64, blocks: &mut [BlockState]) -> impl Iterator<Item = (u64, &mut Bytes)> {
    (first..).zip(blocks).filter_map(|(block, state)| match state {
        BlockState::Data { data, .. } => Some((block, data)),
        _ => None,
    })
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use shoal_types::LayerId;
    use shoal_types::cipher::BlockCipher;

    use super::*;
    use crate::mutants::{Mutant, enable};

    struct Inverter;

    impl BlockCipher for Inverter {
        fn id(&self) -> KeyId {
            [1; 8]
        }

        fn encrypt(&self, _: u64, blocks: &mut [u8]) {
            blocks.iter_mut().for_each(|byte| *byte = !*byte);
        }

        fn decrypt(&self, first_block: u64, blocks: &mut [u8]) {
            self.encrypt(first_block, blocks);
        }
    }

    #[test]
    fn a_hole_that_was_rebuilt_as_zeros_is_not_decrypted() {
        let mut keys = Keys::default();
        keys.add(vec![Cipher(std::sync::Arc::new(Inverter))]);
        let chain = Chain { key: LayerKey::Encrypted(Inverter.id()), ..Chain::flat(LayerId(1)) };
        let patched = |old| keys.patch(0, &old, &Patch::Zeros { at: 0, len: 512 }, &chain);
        let rebuilt = BlockState::Data { data: vec![0; BLOCK_BYTES].into(), crc: 0 };
        assert_eq!(patched(rebuilt.clone()), patched(BlockState::Absent));
        enable(Some(Mutant::ZeroBlockDecrypted));
        assert_ne!(patched(rebuilt), patched(BlockState::Absent));
        enable(None);
    }
}
