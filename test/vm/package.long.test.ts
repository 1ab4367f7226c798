// Installs the Debian package under systemd as the guide describes (scripts/shoal-package.sh).
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { buildDeb } from '../helpers/deb.ts'
import { requireGuest, root } from './guest.ts'
import { Machine } from './machine.ts'

requireGuest()
const test = suite('the Debian package in a guest')

/** Returns the commands of the guide's numbered steps, except those for a second peer. */
function guideCommands(): string {
  const guide = readFileSync(join(root, 'docs/operating/install.md'), 'utf8')
  const commands = guide.match(/(?<=^ {7})(apt|shoal) .*\n/gm) ?? []
  return commands.filter(command => !/^shoal cluster (token|join)/.test(command)).join('')
}

test('the package installs, upgrades without a restart, and its volume survives a reboot', () => {
  assert.match(guideCommands(), /^apt install[\s\S]*--disk \/dev\/nvme1n1/)
  const machine = new Machine()
  try {
    machine.prepare(['fdisk', 'libfdisk1'])
    buildDeb(machine.dir)
    writeFileSync(join(machine.dir, 'guide'), guideCommands())
    for (const trial of ['installation', 'after_reboot']) machine.boot('shoal-package', trial)
  } finally {
    machine.remove()
  }
})

test.run()
