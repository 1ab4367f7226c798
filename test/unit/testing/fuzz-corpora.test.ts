// Replays the inputs that fuzzing has found for the parsers of the control process.
import { readFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { targets } from '../../fuzz/targets.ts'

const corpora = suite('fuzz corpora')

for (const [name, target] of Object.entries(targets)) {
  corpora(`the corpus of ${name} passes its target`, () => {
    const text = readFileSync(new URL(`../../fuzz/corpus/${name}.txt`, import.meta.url), 'utf8')
    assert.ok(text.length > 0)
    for (const line of text.split('\n')) target(Buffer.from(line, 'base64'))
  })
}

corpora.run()
