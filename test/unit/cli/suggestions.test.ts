// Tests the hints for mistyped commands and for errors that carry no hint of their own.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { defaultHint } from '../../../src/cli/errors/default-hints.ts'
import { suggestForUnknownCommand } from '../../../src/cli/errors/unknown-command.ts'

const commands = [
  ...['attach', 'detach', 'status', 'disk add', 'disk list', 'disk remove', 'disk drain'],
  ...['volume create', 'volume delete', 'volume list', 'demo down', 'demo up'],
]
const suggest = (line: string) => suggestForUnknownCommand(line.split(' '), commands)

test('a typo suggests the nearest harmless command', () => {
  assert.is(suggest('stauts'), 'did you mean: shoal status')
  assert.is(suggest('disk lst'), 'did you mean: shoal disk list')
  assert.is(suggest('volme craete db'), 'did you mean: shoal volume create')
  assert.is(suggest('xyzzy'), 'shoal --help lists all commands')
})

test('a typo never suggests a destructive command', () => {
  for (const line of ['disk rename', 'disk move', 'dsk remove', 'disk train'])
    assert.is(suggest(line), 'shoal disk --help lists the disk commands')
  assert.is(suggest('volume select'), 'shoal volume --help lists the volume commands')
  assert.is(suggest('detatch db'), 'shoal --help lists all commands')
})

test('the fallback hint depends on the command', () => {
  assert.match(defaultHint('no_space', 'disk add'), '--size')
  assert.match(defaultHint('not_found', 'disk add'), 'shoal disk scan')
  assert.match(defaultHint('not_found', 'disk show'), 'shoal disk list')
  assert.match(defaultHint('not_found', 'attach db'), 'shoal volume list')
  assert.not.match(defaultHint('exists', 'cluster recover'), 'another name')
})

test.run()
