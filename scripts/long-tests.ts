// Regenerates docs/internals/long-tests.md, after a long test was added or a note in the journal was edited.
import { join } from 'node:path'
import { Journal } from './testing/journal.ts'
import { longTests } from './testing/stages.ts'

const root = join(import.meta.dirname, '..')
new Journal(root, longTests(root)).writeTable()
