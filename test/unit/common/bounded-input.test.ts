// Tests the encodings of the texts that a user passes in.

import { Readable } from 'node:stream'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { decodeAgeIdentity, newAgeIdentity } from '../../../src/common/age-identity.ts'
import { readLines, readTextStream } from '../../../src/common/os/bounded-input.ts'

const test = suite('bounded input')

test('a text with a byte order mark is read alike whole and by lines', async () => {
  const text = 'grün\r\nblau\r\n'
  const utf16 = (): Buffer => Buffer.from(`\ufeff${text}`, 'utf16le')
  for (const bytes of [Buffer.from(`\ufeff${text}`), utf16(), utf16().swap16()]) {
    const byteByByte = (): Readable => Readable.from([...bytes].map(one => Buffer.of(one)))
    assert.is(await readTextStream(byteByByte(), 'input', 'small'), text)
    assert.equal(await Readable.from(readLines(byteByByte(), 'input')).toArray(), ['grün', 'blau'])
  }
})

test('a text in Windows-1252 is refused, unless it is XML that says so', async () => {
  const input = (text: string): Readable => Readable.from([Buffer.from(text, 'latin1')])
  const whole = (text: string) => readTextStream(input(text), 'a.toml', 'small').catch(String)
  const lines = (text: string) => Array.fromAsync(readLines(input(text), 'a.toml')).catch(String)
  for (const read of [whole, lines])
    for (const text of ['Büro\n', 'café'])
      assert.match(String(await read(text)), 'a.toml is not valid UTF-8')
  const xml = '<?xml version="1.0" encoding="windows-1252"?><a>Büro</a>'
  assert.is(await whole(xml), xml)
})

test('the white space around a key is ignored', async () => {
  const key = newAgeIdentity()
  const pasted = `\r\n\t ${key}\u00a0 \r\n`
  assert.is(await readTextStream(Readable.from([Buffer.from(pasted)]), 'input', 'key'), key)
  assert.type(decodeAgeIdentity(key), 'string')
  assert.is(decodeAgeIdentity(`# comment${pasted}`), decodeAgeIdentity(key))
})

test.run()
