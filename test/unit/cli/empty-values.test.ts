// Gives an empty value to each flag and argument of each command. Only the command line is parsed.
import type { Command } from '@oclif/core'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { parseDaemonFlags } from '../../../src/cli/daemon-main.ts'
import { loadCommands } from '../../../src/cli/main.ts'
import { resolveServer } from '../../../src/cli/server-address.ts'
import { packageRoot } from '../../../src/common/version.ts'

/** The values that mean something when they are empty, or that another program passes on. */
const mayBeEmpty = [
  'alert:silence --reason',
  'disk:set --label',
  'libvirt-hook extra',
  'opennebula-driver --peer-map',
  'opennebula-driver script',
  'policy:set --label',
]

const config = await loadCommands(packageRoot, 'source')

/** Returns a command line in which only the flag or the argument `subject` has `value`. */
function lineOf({ flags, args }: Command.Loadable, subject: string, value?: string): string[] {
  const wordFor = (name: string, { options }: { options?: readonly string[] }) =>
    (name === subject ? value : undefined) ?? options?.[0] ?? '1'
  const last = Object.values(args).findLastIndex(arg => arg.required || arg.name === subject)
  const positional = Object.values(args).slice(0, last + 1)
  const flag = flags[subject.slice(2)]
  const option = flag?.type === 'option' ? [subject, wordFor(subject, flag)] : []
  return [...positional.map(arg => wordFor(arg.name, arg)), ...option]
}

/** Parses `line` without the rules by which one flag requires another. */
async function isAccepted(command: Command.Loadable, line: string[]): Promise<boolean> {
  const Class = await command.load()
  const alone = { required: false, dependsOn: undefined, exactlyOne: undefined }
  const flags = Object.entries(Class.flags ?? {}).map(([name, one]) => [name, { ...one, ...alone }])
  const { args, baseFlags, strict } = Class
  const instance = Reflect.construct(Class, [line, config])
  return instance.parse({ args, baseFlags, strict, flags: Object.fromEntries(flags) }).then(
    () => true,
    () => false,
  )
}

test('each flag and argument refuses an empty value, unless it opts in', async () => {
  const accepted = new Set<string>()
  for (const command of config.commands) {
    const options = Object.values(command.flags).filter(flag => flag.type === 'option')
    const subjects = [...options.map(flag => `--${flag.name}`), ...Object.keys(command.args)]
    for (const subject of subjects) {
      const title = `${command.id} ${subject}`
      assert.ok(await isAccepted(command, lineOf(command, subject)), `${title} has no valid line`)
      for (const value of ['', ' '])
        if (await isAccepted(command, lineOf(command, subject, value))) accepted.add(title)
    }
  }
  assert.equal([...accepted].sort(), mayBeEmpty)
})

test('so does an entry of a list, and a further argument', async () => {
  const accepts = (id: string, ...line: string[]) => isAccepted(config.findCommand(id)!, line)
  assert.ok(await accepts('cluster:token', '--project', 'a,b'))
  assert.not(await accepts('cluster:token', '--project', 'a,'))
  assert.ok(await accepts('snapshot:delete', 'a@1', 'b@1'))
  assert.not(await accepts('snapshot:delete', 'a@1', ''))
})

test('the daemon leaves an empty value to the parser of the commands', () => {
  assert.ok(parseDaemonFlags(['--dir', 'peer']))
  assert.is(parseDaemonFlags(['--dir', '']), undefined)
})

test('an empty SHOAL_SERVER does not select the local daemon', () => {
  process.env.SHOAL_SERVER = ''
  try {
    assert.throws(() => resolveServer({}, undefined), /SHOAL_SERVER is empty/)
    assert.ok(resolveServer({ server: 'https://p1' }, 'token'))
  } finally {
    delete process.env.SHOAL_SERVER
  }
})

test.run()
