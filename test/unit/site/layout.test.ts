// Tests the pure decisions about the objects of a backup target, and the parsing of its secrets.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parseCredentials } from '../../../src/common/s3-credentials.ts'
import { cover, partKey, partsIn } from '../../../src/services/protection/backups/format/layout.ts'
import {
  clip,
  mergeRanges,
  type Range,
  subtract,
} from '../../../src/services/protection/backups/format/ranges.ts'
import { parseAgeKey } from '../../../src/services/protection/backups/targets/age-key.ts'

const test = suite('backup layout')
const entry = (start: number, end: number, bytes = 9) => ({
  key: partKey('p/', { start, end, bytes: 9 }),
  bytes,
})

test('overlapping parts cover a volume, and one of the wrong size is a gap', () => {
  const entries = [entry(40, 60, 8), entry(0, 10), entry(0, 20), entry(10, 40), entry(60, 70)]
  const { parts, gaps } = cover(partsIn(entries), 100)
  assert.equal(
    parts.map(one => one.end),
    [20, 40, 70],
  )
  assert.equal(gaps, [
    [40, 20],
    [70, 30],
  ])
})

test('too many missing ranges are reported as a larger one, never as fewer bytes', () => {
  assert.equal(
    mergeRanges(
      [
        [50, 5],
        [0, 10],
        [5, 10],
        [30, 5],
      ],
      2,
    ),
    [
      [0, 15],
      [30, 25],
    ],
  )
})

test('ranges are clipped and subtracted', () => {
  const ranges: Range[] = [
    [0, 10],
    [20, 10],
  ]
  assert.equal(clip(ranges, [5, 20]).flat(), [5, 5, 20, 5])
  assert.equal(subtract([[5, 40]], ranges).flat(), [10, 10, 30, 15])
  assert.equal(subtract(ranges, [[0, 30]]), [])
})

test('an age identity is decoded, and a mistyped one is refused', () => {
  // The example of the age specification, whose 32 bytes are all 0x42.
  const key = 'AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX'
  assert.ok(parseAgeKey(`# comment\n${key}\n`).equals(Buffer.alloc(32, 0x42)))
  for (const text of ['', key.replace('GFPY', 'GFPP'), `${key}\n${key}`])
    assert.throws(() => parseAgeKey(text), /age identity/)
})

test('S3 credentials come from the default profile of a file, or else from the environment', () => {
  const env = { AWS_ACCESS_KEY_ID: 'a', AWS_SECRET_ACCESS_KEY: 'b' }
  const profile = (name: string) =>
    `[${name}]\naws_access_key_id = ${name}\naws_secret_access_key=s/+\n`
  assert.equal(Object.values(parseCredentials(null, env)), ['a', 'b'])
  const fromWindows = { AWS_ACCESS_KEY_ID: 'a\r', AWS_SECRET_ACCESS_KEY: 'b\r' }
  assert.equal(Object.values(parseCredentials(null, fromWindows)), ['a', 'b'])
  assert.equal(Object.values(parseCredentials(profile('other') + profile('default'), env)), [
    'default',
    's/+',
  ])
  assert.equal(Object.values(parseCredentials(profile('other'), env)), [null, null])
  assert.throws(() => parseCredentials(null, { ...env, AWS_SESSION_TOKEN: 'c' }), /temporary/)
})

test.run()
