// The text form of an age identity, which is the key of an encrypted backup target: 32 bytes in Bech32
// (BIP 173), as `age-keygen` writes them. The CLI and the console create one, and the daemon reads it.

const prefix = 'age-secret-key-'
const alphabet = 'qpzry9x8gf2tvdw0s3jn54khce6mua7l'
const generator = [0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3]
/** The key takes this many digits of five bits, which end in four bits of padding. */
const keyDigits = 52
const checksumDigits = 6

/** Returns a new identity. Any 32 random bytes are an X25519 secret key. */
export function newAgeIdentity(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(32))
  const value = bytes.reduce((all, byte) => (all << 8n) | BigInt(byte), 0n) << 4n
  const key = digitsOf(value, keyDigits)
  const sum = BigInt(checksum([...key, ...digitsOf(0n, checksumDigits)]) ^ 1)
  const text = [...key, ...digitsOf(sum, checksumDigits)].map(digit => alphabet[digit]).join('')
  return `${prefix}1${text}`.toUpperCase()
}

/** Returns the key in hex, or null unless `text` has exactly one valid identity. It may also have comments. */
export function decodeAgeIdentity(text: string): string | null {
  const found = text
    .split('\n')
    .map(line => line.trim())
    .filter(line => /^AGE-SECRET-KEY-1[0-9A-Z]{58}$/.test(line))
  const digits = [...(found[0] ?? '').toLowerCase().slice(prefix.length + 1)].map(one =>
    alphabet.indexOf(one),
  )
  if (found.length !== 1 || digits.includes(-1) || checksum(digits) !== 1) return null
  const value = digits.slice(0, keyDigits).reduce((all, digit) => (all << 5n) | BigInt(digit), 0n)
  return (value >> 4n).toString(16).padStart(64, '0')
}

function digitsOf(value: bigint, length: number): number[] {
  return Array.from({ length }, (_, at) => Number((value >> BigInt(5 * (length - 1 - at))) & 31n))
}

function checksum(digits: number[]): number {
  const codes = [...prefix].map(one => one.charCodeAt(0))
  const values = [...codes.map(code => code >> 5), 0, ...codes.map(code => code & 31), ...digits]
  return values.reduce((sum, value) => {
    const shifted = ((sum & 0x1ffffff) << 5) ^ value
    return generator.reduce(
      (all, term, bit) => ((sum >> (25 + bit)) & 1 ? all ^ term : all),
      shifted,
    )
  }, 1)
}
