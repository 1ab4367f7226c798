// Ed25519 signing and verification with raw 32-byte keys, using Node's crypto module. Records are
// signed and verified through these functions.
import { createPrivateKey, createPublicKey, type KeyObject, sign, verify } from 'node:crypto'

/** The DER prefixes that PKCS #8 and SubjectPublicKeyInfo put before a raw Ed25519 key. */
const seedPrefix = Buffer.from('302e020100300506032b657004220420', 'hex')
const publicPrefix = Buffer.from('302a300506032b6570032100', 'hex')

/** Size of an Ed25519 signature. */
export const signatureBytes = 64

/** Returns the signature of `bytes`. */
export type Signer = (bytes: Uint8Array) => Uint8Array
/** Returns whether `signature` is valid for `bytes`. */
export type Verifier = (bytes: Uint8Array, signature: Uint8Array) => boolean

/** Returns a signer for a private key. */
export function signerOf(seed: Uint8Array): Signer {
  const key = privateKeyOf(seed)
  return bytes => sign(null, bytes, key)
}

/** Returns a verifier for a public key. Throws if the key is malformed. */
export function verifierOf(publicKey: Uint8Array): Verifier {
  const der = Buffer.concat([publicPrefix, publicKey])
  const key = createPublicKey({ key: der, format: 'der', type: 'spki' })
  return (bytes, signature) => verify(null, bytes, key, signature)
}

/** Derives the raw public key from a private key. */
export function publicKeyOfSeed(seed: Uint8Array): Uint8Array {
  const der = createPublicKey(privateKeyOf(seed)).export({ format: 'der', type: 'spki' })
  return der.subarray(publicPrefix.length)
}

function privateKeyOf(seed: Uint8Array): KeyObject {
  const key = Buffer.concat([seedPrefix, seed])
  return createPrivateKey({ key, format: 'der', type: 'pkcs8' })
}

/**
 * Parses a public key given as 64 hex digits or as `ed25519:` and base64url; undefined otherwise.
 */
export function parsePublicKey(text: string): Uint8Array | undefined {
  if (/^[0-9a-f]{64}$/.test(text)) return Uint8Array.from(Buffer.from(text, 'hex'))
  const match = /^ed25519:([A-Za-z0-9_-]{43})$/.exec(text)
  return match ? Uint8Array.from(Buffer.from(match[1]!, 'base64url')) : undefined
}
