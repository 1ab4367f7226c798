// Tests the parsing of key files and public keys against the data process's golden file.
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { loadIdentity, parseIdentity } from '../../../src/gossip/membership/identity.ts'
import { parsePublicKey, signerOf, verifierOf } from '../../../src/gossip/membership/keys.ts'

const identity = suite('identity')
const goldenPath = join(import.meta.dirname, '../../golden/wire-identity.txt')
const golden = new Map(
  readFileSync(goldenPath, 'utf8')
    .split('\n')
    .map((line): [string, string] => {
      const space = line.indexOf(' ')
      return [line.slice(0, space), line.slice(space + 1)]
    }),
)
const line = `${golden.get('key-file')}\n`

function refusal(text: string): string | null {
  try {
    parseIdentity(text, 'x')
    return null
  } catch (thrown) {
    assert.instance(thrown, ShoalError)
    return (thrown as ShoalError).why
  }
}

identity('parses the key file that the data process writes', () => {
  const found = parseIdentity(line, 'x')
  assert.is(Buffer.from(found.seed).toString('hex'), golden.get('seed'))
  assert.equal(found.publicKey, parsePublicKey(golden.get('public-key')!))
  const bytes = Buffer.from('words')
  assert.ok(verifierOf(found.publicKey)(bytes, signerOf(found.seed)(bytes)))
})

identity('refuses a file with any character changed, removed or added', () => {
  for (let at = 0; at < line.length; at++) {
    const other = line[at] === 'A' ? 'B' : 'A'
    assert.ok(refusal(line.slice(0, at) + other + line.slice(at + 1)), `character ${at}`)
    assert.ok(refusal(line.slice(0, at)), `cut at ${at}`)
  }
  assert.ok(refusal(`${line} `))
  assert.ok(refusal(line + line))
  assert.match(refusal(`${golden.get('authority-file')}\n`)!, 'does not contain a peer key')
})

identity('refuses mismatched private and public keys despite a valid checksum', async () => {
  const { createHash } = await import('node:crypto')
  const keys = Buffer.concat([new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)])
  const sum = createHash('sha256').update('shoal-key-1 peer').update(keys).digest().subarray(0, 8)
  const text = Buffer.concat([keys, sum]).toString('base64url')
  assert.match(refusal(`shoal-key-1 peer ${text}\n`)!, 'does not match the private key')
})

identity('distinguishes missing, exposed and oversized key files', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-identity-'))
  const path = join(dir, 'identity.key')
  try {
    assert.is(await loadIdentity(path), undefined)
    writeFileSync(path, line, { mode: 0o600 })
    assert.is(Buffer.from((await loadIdentity(path))!.seed).toString('hex'), golden.get('seed'))
    chmodSync(path, 0o640)
    const exposed = await loadIdentity(path).catch(thrown => thrown)
    assert.match(exposed.message, 'accessible to other users')
    chmodSync(path, 0o600)
    writeFileSync(path, 'x'.repeat(300))
    assert.match((await loadIdentity(path).catch(thrown => thrown)).why, '300 bytes')
  } finally {
    rmSync(dir, { recursive: true })
  }
})

identity('parses both forms of a public key and rejects anything else', () => {
  const hex = Buffer.from(parsePublicKey(golden.get('public-key')!)!).toString('hex')
  assert.equal(parsePublicKey(hex), parsePublicKey(golden.get('public-key')!))
  for (const text of ['', hex.slice(1), `${hex}00`, 'ed25519:', hex.toUpperCase()])
    assert.is(parsePublicKey(text), undefined, text)
})

identity.run()
